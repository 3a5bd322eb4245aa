// The one state of the connection to the node, which the header, the title and all views show.
//
// Invariant: the state is `live` only while the node's events arrive.

import { abortPending } from "./api.js";
import { listen } from "./stream.js";

export const connection = {
  /** A hidden tab is `paused`, because a browser has only six connections to a host. @type {"connecting" | "live" | "lost" | "paused"} */
  state: "connecting",
  /** The time of the last event, or 0. */
  heardAt: 0,
  /** Why the connection is lost. */
  cause: "",
};

/** @type {{ event: (name: string, data: any) => void, changed: (before: typeof connection.state) => void }} */
let listener = { event() {}, changed() {} };
let stream = new AbortController();

export const isLive = () => connection.state === "live";
export const isLost = () => connection.state === "lost";

/** @type {(state: typeof connection.state, cause?: string) => void} */
function become(state, cause = "") {
  const before = connection.state;
  if (state === before && cause === connection.cause) return;
  Object.assign(connection, { state, cause });
  listener.changed(before);
}

/** Opens a new stream of events, in place of any other. */
export function connect() {
  disconnect();
  if (document.hidden) return become("paused");
  if (connection.state === "paused") become("connecting");
  stream = new AbortController();
  listen("/cluster/events", stream.signal, {
    event(name, data) {
      if (name === "end") return;
      connection.heardAt = Date.now();
      listener.event(name, data);
      // The caller follows the first state, and decides what the page may show.
      if (name === "caller") become("live");
    },
    lost(refusal) {
      if (refusal.status === 0) abortPending();
      become("lost", refusal.message);
    },
  });
}

export const disconnect = () => stream.abort();

/** @param {typeof listener} owner */
export function useConnection(owner) {
  listener = owner;
}
