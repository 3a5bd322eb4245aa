// What is known of the cluster: the newest state, the last minutes of it, and what happened. Views
// ask to be told of changes; they hold nothing of their own.

import { get } from "./api.js";

/** How much of the past the charts have: what nodes keep of it. */
export const PAST_MS = 10 * 60 * 1000;

/**
 * @typedef {{ id: number, name: string, client_address: string, state: string, health: string, voter: boolean }} Member
 * @typedef {{ cluster: { id: string, name: string }, via: number, health: { level: string, sentence: string }, leader: number | null,
 *   term: number, revision: number, commit: number, applied: number, joint: boolean, quorum: boolean, settings: number,
 *   alarms: { kind: string, node: number }[], versions: string[], members: Member[], events: import("./events.js").ClusterEvent[] }} State
 */

export const cluster = {
  /** The newest state, or null while nothing was heard. */
  state: /** @type {State} */ (null),
  /** One look a second: { at, requests, p50, p99, sync, writes... }. */
  past: [],
  /** Whether a demo serves this page. */
  isDemo: false,
  /** In a demo, the true state of its nodes and links, which no single node knows. */
  demo: /** @type {Pick<State, "members" | "leader" | "term"> | null} */ (null),
};

const listeners = new Set();

export function follow(listener) {
  listeners.add(listener);
}

function tell() {
  for (const listener of listeners) listener();
}

export const member = (id) => cluster.state?.members.find((row) => row.id === id);
export const nameOf = (id) => member(id)?.name || `node ${id}`;

const names = new Intl.Collator("en", { numeric: true });

/** Sorts members by name, with n2 before n10. */
export const byName = (rows) => [...rows].sort((a, b) => names.compare(a.name, b.name));

/** Milliseconds since the last contact with a member, or null. The node does not resend a row when only this changes. */
export const sinceContact = (row) => (row.last_contact_ms === null ? null : row.last_contact_ms + Date.now() - row.received_at);

/** Vitals as they may not be there. */
export const vitals = (row) => (row.state === "up" && row.vitals) || null;

function remember(state) {
  const rows = state.members.map(vitals).filter(Boolean);
  const sum = (of) => rows.reduce((total, row) => total + (of(row) || 0), 0);
  const worst = (of) => rows.reduce((most, row) => Math.max(most, of(row) || 0), 0);
  const calls = (name) => sum((row) => row.calls.find((call) => call.call.endsWith(name))?.per_second);
  const look = {
    at: Date.now(),
    requests: sum((row) => row.requests_per_second),
    reads: calls("KV/Range"),
    writes: calls("KV/Put") + calls("KV/DeleteRange") + calls("KV/Txn") + calls("Functions/Change"),
    p50: worst((row) => row.requests.p50_us),
    p99: worst((row) => row.requests.p99_us),
    sync50: worst((row) => row.log_sync.p50_us),
    sync99: worst((row) => row.log_sync.p99_us),
    lag: state.members.reduce((most, row) => Math.max(most, row.lag || 0), 0),
  };
  const last = cluster.past[cluster.past.length - 1];
  if (last && Math.floor(look.at / 1000) === Math.floor(last.at / 1000)) cluster.past.pop();
  cluster.past.push(look);
  while (cluster.past[0].at < look.at - PAST_MS - 2000) cluster.past.shift();
}

/** What the members keep of the time before this page was opened, put together. */
export async function fetchPast(state, query = "") {
  const asked = state.members.filter((row) => row.state === "up").map((row) => get(`/cluster/nodes/${row.id}/past${query}`).then((told) => ({ told, at: Date.now() })));
  // A member that does not answer leaves its part out.
  const pasts = (await Promise.allSettled(asked)).filter((one) => one.status === "fulfilled").map((one) => one.value);
  if (!pasts.length || cluster.state?.cluster.id !== state.cluster.id) return [];
  const step = Math.max(...pasts.map(({ told }) => told.interval_ms));
  const places = new Map();
  for (const { told, at } of pasts) {
    for (const row of told.rows) {
      const place = Math.floor((at - row.ago_ms) / step);
      if (!places.has(place)) places.set(place, new Map());
      places.get(place).set(told.node, row);
    }
  }
  return [...places.keys()].sort((a, b) => a - b).map((place) => {
    // A row that fell into the place before stands for this one, too.
    const all = [...new Map([...(places.get(place - 1) || []), ...places.get(place)]).values()];
    const sum = (of) => all.reduce((total, row) => total + of(row), 0);
    const worst = (of) => Math.max(...all.map(of));
    return {
      at: place * step,
      requests: sum((row) => row.requests_per_second),
      reads: sum((row) => row.reads_per_second),
      writes: sum((row) => row.writes_per_second),
      p50: worst((row) => row.requests_p50_us),
      p99: worst((row) => row.requests_p99_us),
      sync50: worst((row) => row.log_sync_p50_us),
      sync99: worst((row) => row.log_sync_p99_us),
      lag: worst((row) => row.lag),
      recalled: true,
    };
  });
}

async function recall(state) {
  const looks = await fetchPast(state);
  const live = cluster.past.filter((look) => !look.recalled);
  const first = live.length ? live[0].at : Date.now();
  cluster.past = [...looks.filter((look) => look.at < first && look.at >= Date.now() - PAST_MS), ...live];
  tell();
}

function accept(state) {
  const before = cluster.state;
  for (const row of state.members) row.received_at ??= Date.now();
  cluster.state = state;
  if (before?.cluster.id !== state.cluster.id) recall(state);
  remember(state);
  tell();
}

function change(told) {
  const before = cluster.state;
  if (!before) return;
  const { members = [], gone = [], ...rest } = told;
  const rows = new Map(before.members.map((row) => [row.id, row]));
  for (const row of members) rows.set(row.id, row);
  for (const id of gone) rows.delete(id);
  const all = [...rows.values()].sort((a, b) => a.id - b.id);
  accept({ ...before, ...rest, members: all });
}

function standing(told) {
  const state = cluster.state;
  if (!state) return;
  const rows = state.members.map((row) => (row.id === told.node ? { ...row, role: told.role, term: told.term } : row));
  cluster.state = { ...state, term: told.term, leader: told.leader, quorum: told.quorum, members: rows };
  tell();
}

/** Applies an event of `/cluster/events`. */
export function receive(name, data) {
  if (name === "state") accept(data);
  else if (name === "change") change(data);
  else if (name === "standing") standing(data);
}
