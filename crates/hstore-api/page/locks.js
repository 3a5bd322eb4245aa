// Locks and elections. The store has no list of them: a contender is a key NAME/LEASE on that lease.

import { query } from "./api.js";
import { inform, prompt } from "./dialog.js";
import { h, put, say } from "./dom.js";
import { hex, readLease, readTtl, revokeItem, timeLeft } from "./lease.js";
import { mapLimited, pagedList } from "./list.js";
import { menuButton } from "./menu.js";
import { decode, keyLink, prefixRange, showEncoded } from "./ranges.js";
import { bytesOf, count, toBase64 } from "./text.js";
import { button, card, failure, hint } from "./view.js";

/** @typedef {{ key: string, value?: string, lease?: string, create_revision: string }} Contender */

const SEARCH_STEP = 500;
const QUEUE_MAX = 200;

/** @type {(name: string, options: object, signal?: AbortSignal) => Promise<{ kvs?: Contender[], count?: string }>} */
const contenders = (name, options, signal) =>
  query("/v3/kv/range", { ...prefixRange(Uint8Array.of(...decode(name), 0x2f)), sort_target: "CREATE", sort_order: "ASCEND", ...options }, { signal });

/** Go's client writes the ID in hexadecimal, and some others in decimal. @param {string} id */
const suffixOf = (id) => new RegExp(`/(0*${hex(id)}|${BigInt(id).toString(16)}|${id})$`);

/** @type {(one: Contender, isFirst: boolean) => string[]} */
function standing({ key, lease, create_revision: token }, isFirst) {
  if (lease && suffixOf(lease).test(atob(key))) return [isFirst ? "holds" : "waits", token];
  return ["an ordinary key, which blocks those after it", "–"];
}

/** @type {(name: string, signal?: AbortSignal) => Promise<unknown[]>} */
async function queue(name, signal) {
  const { kvs = [], count: total } = await contenders(name, { limit: QUEUE_MAX, keys_only: true }, signal);
  return [Number(total) > QUEUE_MAX && hint(`The first ${QUEUE_MAX} of ${count(total)}.`), await pagedList({
    label: "contenders", columns: ["Key", "State", "Fencing token"], items: kvs, text: ({ key }) => showEncoded(key).textContent, name: ({ key }) => keyLink(key),
    row: async (one) => standing(one, one === kvs[0]),
  })];
}

/** @type {(name: string, signal: AbortSignal) => Promise<unknown[]>} */
async function lockRow(name, signal) {
  const { kvs = [], count: total } = await contenders(name, { limit: 1 }, signal);
  if (!kvs.length) return ["released"];
  const [{ key, lease, value, create_revision: token }] = kvs;
  const items = [{ label: "Queue", run: async () => inform(showEncoded(name), await queue(name).catch(failure)) }, ...(lease ? [revokeItem(lease, [key])] : [])];
  return [
    lease ? h("code", {}, hex(lease)) : "none",
    lease ? timeLeft(await readTtl(lease, signal)) : "unlimited",
    value ? showEncoded(value) : "–",
    token,
    count(Number(total) - 1),
    menuButton(`Actions for the lock ${showEncoded(name).textContent}`, () => items),
  ];
}

/** Returns null if the lease's keys cannot be listed. @type {(id: string, signal: AbortSignal) => Promise<string[] | null>} */
async function lockNames(id, signal) {
  const { keys = [], unlisted } = await readLease(id, signal);
  if (unlisted) return null;
  const suffix = suffixOf(id);
  return keys.map((key) => atob(key)).filter((key) => suffix.test(key)).map((key) => btoa(key.replace(suffix, "")));
}

/**
 * @param {string[] | null} leases The leases to search, or null if the user may not list them.
 * @param {AbortSignal} signal
 */
export async function locksCard(leases, signal) {
  const form = { title: "Find a lock", text: "Shows the holder and the waiters of a lock or an election.", submit: "Find", fields: [{ name: "name", label: "Name", required: true }] };
  const find = button("Find a lock", () => prompt(form, async (values, _isOther, closed) => {
    const name = toBase64(bytesOf(values.name));
    inform(showEncoded(name), await queue(name, closed));
  }));
  if (!leases) return card("Locks and elections", find, hint("You can find a lock by its name if you may read its keys."));
  /** @type {Set<string>} */
  const names = new Set();
  const [body, progress] = [h("div", {}), hint()];
  let [position, searched] = [0, 0];
  const search = async () => {
    more.disabled = true;
    const found = await mapLimited(leases.slice(position, position + SEARCH_STEP), (id) => lockNames(id, signal)).finally(() => (more.disabled = false));
    for (const name of found.flatMap((some) => some ?? [])) names.add(name);
    position += found.length;
    searched += found.filter(Boolean).length;
    const isComplete = searched === leases.length;
    put(body, (names.size > 0 || isComplete) && await pagedList({
      label: "locks", columns: ["Name", "Holder's lease", "Time left", "Value", "Fencing token", "Waiting", "Actions"],
      items: [...names].sort((a, b) => atob(a).localeCompare(atob(b))), text: (name) => showEncoded(name).textContent, name: showEncoded, row: (name) => lockRow(name, signal),
    }));
    more.hidden = position === leases.length;
    say(progress, isComplete ? "" : `There may be ${names.size ? "more " : ""}locks: only ${count(searched)} of ${count(leases.length)} leases have been searched.`);
  };
  const more = button("Search more", () => search().catch((error) => put(body, failure(error))));
  await search();
  return card("Locks and elections", [more, find], progress, body);
}
