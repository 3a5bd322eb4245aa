// The one function through which the page changes anything.
//
// Invariants:
// - A write is done, refused, or has an unknown outcome. It is reported as refused only if no attempt can take effect.
// - All attempts of a write have the same idempotency key and request ID, so at most one takes effect.

import { get, messageOf, pause, Refusal } from "./api.js";
import { cluster } from "./cluster.js";
import { connection, isLost } from "./connection.js";
import { h } from "./dom.js";
import { notice, progress } from "./notice.js";
import { refreshAll } from "./poll.js";

/**
 * `isRepeatable` is false if the node cannot recognize a second attempt, and that could do harm.
 * `isDone` accepts the error with which the node answers the repetition of a write that it has applied.
 * @typedef {import("./api.js").Options & { isRepeatable?: boolean, isDone?: (refusal: Refusal) => boolean }} WriteOptions
 */

/** The cluster remembers a request for longer than this. */
const SETTLE_MS_MAX = 5 * 60 * 1000;
const RETRY_MS = 1000;

/** A write that may have been applied. */
export class UnknownOutcome extends Error {
  /** @param {string} cause */
  constructor(cause) {
    super(
      `Outcome unknown: this may have been applied, or may still be. Check before you repeat it. Last error: ${cause}`,
    );
  }
}

let writing = 0;

export const isWriting = () => writing > 0;

/** Describes a failed write. `refused` begins the text only if that is certain. @type {(refused: string, error: unknown) => string} */
export const describe = (refused, error) =>
  error instanceof UnknownOutcome ? error.message : `${refused}: ${messageOf(error)}`;

/** Returns the headers by which the cluster recognizes a repetition, and another cluster refuses it. */
function identifiers() {
  const [client, ...key] = Array.from(crypto.getRandomValues(new BigUint64Array(3)), (number) => number.toString(16));
  return {
    "Idempotency-Key": key.join("-"),
    "hstore-request": `${client}-1-0-${cluster.state.applied.toString(16)}`,
    "hstore-cluster": cluster.state.cluster.id,
  };
}

/** @param {Refusal} refusal */
const isTransient = ({ status }) => status === 0 || status === 429 || status >= 500;

/**
 * Sends a change, and repeats it while its outcome is unknown. Returns the response if it is done.
 * Throws a `Refusal` if it is refused, and `UnknownOutcome` otherwise.
 * @param {string} activity What the user sees meanwhile, such as "Saving".
 * @param {string} path
 * @param {WriteOptions} options
 * @returns {Promise<any>}
 */
export async function write(activity, path, { isRepeatable = true, isDone, ...options } = {}) {
  if (isLost() && !options.token)
    throw new Refusal("unreachable", `nothing was sent, because ${connection.cause}`, 0, "refused");
  const stop = new AbortController();
  const request = {
    method: "POST",
    ...options,
    headers: { ...identifiers(), ...options.headers },
    signal: stop.signal,
  };
  const deadline = Date.now() + SETTLE_MS_MAX;
  const line = progress(`${activity}…`);
  /** The failure of the last attempt. @type {Refusal | undefined} */
  let last;
  notice("");
  writing += 1;
  try {
    while (!stop.signal.aborted && Date.now() < deadline) {
      try {
        return await get(path, request);
      } catch (error) {
        if (!(error instanceof Refusal)) break;
        if (last && isDone?.(error)) return null;
        if (error.outcome === "refused" || (error.outcome === "not-evaluated" && !last)) throw error;
        if (!last) {
          const button = h("button", { type: "button", onclick: () => stop.abort() }, "Stop trying");
          line.warn(`${activity}: not confirmed yet, but it may have been applied. Asking the node again…`, button);
        }
        last = error;
        if (!isRepeatable || !isTransient(error)) break;
      }
      await pause(RETRY_MS, stop.signal);
    }
    throw new UnknownOutcome(messageOf(last));
  } finally {
    writing -= 1;
    line.end();
    refreshAll();
  }
}

/** Reports the outcome of a write that has no form. @type {(writing: Promise<unknown>, done: string, refused: string) => Promise<void>} */
export const report = (writing, done, refused) =>
  writing.then(
    () => notice(done),
    (error) => notice(describe(refused, error), true),
  );
