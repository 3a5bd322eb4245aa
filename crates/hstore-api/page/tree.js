// The list of keys: a tree split at slashes, or the matches of a search.
//
// Only open branches are read. Rows are updated in place, which keeps the focus and scroll position.

import { messageOf } from "./api.js";
import { $, each, h, put, say } from "./dom.js";
import { caller } from "./login.js";
import { notice } from "./notice.js";
import { poller } from "./poll.js";
import { decode, prefixRange, showRange } from "./ranges.js";
import { advance, newSearch, REQUEST_KEYS } from "./search.js";
import { prefixOf, toRange } from "./spans.js";
import { bytesField, children, range } from "./store.js";
import { count, keyCount, show, textOf, toBase64 } from "./text.js";
import { button } from "./view.js";

/**
 * A row is a key, or a branch if it has `load`. Its `id` is base64.
 * @typedef {{ id: string, label: () => unknown, total?: number, load?: Loader }} Row
 * @typedef {(limit: number, signal?: AbortSignal) => Promise<{ rows: Row[], more: boolean }>} Loader
 * @typedef {import("./store.js").Bytes} Bytes
 */

const PAGE_ROWS = 100;
const REQUEST_ROWS_MAX = 1000;
const LABEL_BYTES_MAX = 200;
const REVEALED_DEPTH_MAX = 16;

/** The open branches, with the number of rows that each shows. The root's ID is empty. */
const expanded = new Map([["", PAGE_ROWS]]);
/** The latest read of each list. @type {WeakMap<Element, unknown>} */
const reads = new WeakMap();

/** The revision and permissions that the list reflects. */
let drawn = "";
let query = { text: "", steps: 1 };
/** The result of each step so far. @type {import("./search.js").Search[]} */
let results = [];
let selected = "";
/** @type {(key: Bytes) => void} */
let choose = () => {};
/** The branch that was used last. */
export let currentPrefix = "";

const polling = poller($("tree-warning"), update);
/** Returns the branch that was used last, or else the first prefix that the user may read. */
export const suggestedPrefix = () => currentPrefix || (textOf(caller.readable.map(prefixOf).find(Boolean)) ?? "");

const refreshTree = polling.refresh;
export const openTree = polling.restart;

/** @param {AbortSignal} signal */
async function update(signal) {
  const spans = caller.readable;
  const revision = spans.length && (await range({ key: btoa(spans[0].start), count_only: true }, signal)).revision;
  const state = JSON.stringify([revision, spans]);
  if (query.text) return updateSearch(state, signal);
  if (state === drawn) return;
  await fill($("tree"), "", loadRoots, signal);
  drawn = state;
  setStatus($("tree").firstChild ? "" : spans.length ? "No keys found." : "Your roles do not permit reading any keys.");
}

/** @type {(state: string, signal: AbortSignal) => Promise<void>} */
async function updateSearch(state, signal) {
  // A long scan is repeated only on request.
  if (state !== drawn && (results.at(-1)?.scanned ?? 0) <= REQUEST_KEYS) [results, drawn] = [[], state];
  while (results.length < query.steps) results.push(await advance(results.at(-1) ?? newSearch(query.text, caller.readable), signal));
  const { matches, scanned, rest } = results[results.length - 1];
  drawRows($("tree"), matches.map(keyRow));
  const further = () => {
    query.steps = results.length + 1;
    refreshTree();
  };
  setStatus(`${count(matches.length)} found in ${rest.length ? "the first " : ""}${keyCount(scanned)}. `,
    rest.length > 0 && button("Search further", further),
    state !== drawn && h("p", {}, "The store has changed since. ", button("Search again", () => find(query.text))));
}

/** @param {...unknown} content */
function setStatus(...content) {
  const status = h("div", {}, content);
  if (status.textContent !== $("tree-status").textContent) put($("tree-status"), status);
}

/** @type {(id: string) => Row} */
const keyRow = (id) => ({ id, label: () => show(decode(id), LABEL_BYTES_MAX) });

/** Loads the top level, which for a restricted user has a row per readable span. @type {Loader} */
async function loadRoots(limit, signal) {
  const [rows, spans] = [[], caller.readable];
  for (const span of spans.slice(0, limit)) {
    const [prefix, keys] = [prefixOf(span), toRange(span)];
    if (prefix?.length === 0) return prefixLoader(prefix)(limit, signal);
    const { total } = await range({ ...keys, count_only: true }, signal);
    if (prefix) rows.push({ ...keyRow(keys.key), total, load: prefixLoader(prefix) });
    else if (keys.range_end) rows.push({ id: keys.key, label: () => h("span", {}, showRange(keys)), total, load: rangeLoader(keys) });
    else if (total) rows.push(keyRow(keys.key));
  }
  return { rows, more: spans.length > limit };
}

/** @type {(prefix: Bytes) => Loader} */
const prefixLoader = (prefix) => async (limit, signal) => {
  /** @type {Row[]} */
  const rows = [];
  const parentLength = prefix.lastIndexOf(0x2f) + 1;
  /** @type {(key: Bytes, total: number, isPrefix: boolean) => void} */
  const add = (key, total, isPrefix) => {
    const label = () => show(key.length > parentLength ? key.subarray(parentLength) : key, LABEL_BYTES_MAX);
    rows.push({ id: toBase64(key), label, total, load: isPrefix ? prefixLoader(key) : undefined });
  };
  for (let after; rows.length < limit;) {
    const { names, more } = await children(prefix, after, Math.min(limit - rows.length, REQUEST_ROWS_MAX), signal);
    for (const name of names) add((after = bytesField(name, "key")), name.count, name.is_prefix);
    if (!more) return { rows, more };
  }
  // The row that leads to the selected key is shown even if those before it are not loaded.
  const key = decode(selected);
  const end = key.indexOf(0x2f, prefix.length) + 1;
  const name = key.subarray(0, end || key.length);
  if (key.length && prefix.every((byte, at) => byte === key[at]) && !rows.some(({ id }) => id === toBase64(name))) {
    const { total } = await range({ ...(end ? prefixRange(name) : { key: selected }), count_only: true }, signal);
    if (total) add(name, total, end > 0);
  }
  return { rows, more: true };
};

/** @type {(keys: object) => Loader} */
const rangeLoader = (keys) => async (limit, signal) => {
  const { kvs, more } = await range({ ...keys, keys_only: true, limit }, signal);
  return { rows: kvs.map(({ key }) => keyRow(key)), more };
};

/** Reads a branch and the open branches in it. @type {(list: Element, id: string, load: Loader, signal?: AbortSignal) => Promise<void>} */
async function fill(list, id, load, signal) {
  const limit = expanded.get(id);
  list.previousElementSibling?.closest(".branch")?.setAttribute("aria-expanded", String(Boolean(limit)));
  const reading = limit ? load(limit, signal) : { rows: [], more: false };
  reads.set(list, reading);
  const { rows, more } = await reading;
  if (reads.get(list) !== reading) return;
  drawRows(list, rows, more ? () => resize(list, id, load, (expanded.get(id) ?? 0) + PAGE_ROWS) : undefined);
  const lists = [...list.children].map((item) => item.children[1]);
  for (const [at, row] of rows.entries()) if (row.load) await fill(lists[at], row.id, row.load, signal);
}

/** Shows `limit` rows of a branch; 0 closes it. @type {(list: Element, id: string, load: Loader, limit: number) => void} */
function resize(list, id, load, limit) {
  if (limit) expanded.set(id, limit);
  else expanded.delete(id);
  currentPrefix = textOf(decode(id)) ?? "";
  fill(list, id, load).catch((error) => {
    drawn = "";
    notice(`Cannot list the keys: ${messageOf(error)}`, true);
  });
}

/** @type {(list: Element, rows: Row[], loadMore?: () => void) => void} */
function drawRows(list, rows, loadMore) {
  each(list, loadMore ? [...rows, null] : rows,
    (/** @type {Row?} */ row) => (row ? `${row.load ? "branch" : "key"} ${row.id}` : "more"),
    (/** @type {Row?} */ row) => (row ? makeRow(row) : h("li", {}, h("button", { type: "button", class: "more", onclick: loadMore }, "Load more"))),
    (/** @type {Element} */ item, /** @type {Row?} */ row) => row?.load && say(item.querySelector(".count"), ` ${keyCount(row.total)}`));
}

/** @param {Row} row */
function makeRow({ id, label, load }) {
  if (!load) return h("li", {}, h("button", { type: "button", class: "leaf", "aria-current": id === selected && "true", onclick: () => choose(decode(id)) }, label()));
  const list = h("ul", {});
  const onclick = () => resize(list, id, load, expanded.has(id) ? 0 : PAGE_ROWS);
  return h("li", {}, h("button", { type: "button", class: "branch", "aria-expanded": "false", onclick },
    h("span", { class: "twist", "aria-hidden": "true" }, "▸"), label(), h("span", { class: "count" })), list);
}

/** Marks a key as selected, and opens the branches that lead to it. @param {Bytes} key */
export function reveal(key) {
  selected = toBase64(key);
  $("tree").querySelector("[aria-current]")?.removeAttribute("aria-current");
  const row = $("tree").querySelector(`[data-key="key ${selected}"] > button`);
  row?.setAttribute("aria-current", "true");
  const parents = [...key.keys()].filter((at) => key[at] === 0x2f).map((at) => key.subarray(0, at + 1));
  currentPrefix = textOf(parents.at(-1)) ?? "";
  const closed = parents.slice(0, REVEALED_DEPTH_MAX).map(toBase64).filter((id) => !expanded.has(id));
  for (const id of closed) expanded.set(id, PAGE_ROWS);
  if (query.text || row) return;
  drawn = "";
  refreshTree();
}

/** Shows the keys that contain `text`, or the tree if it is empty. @param {string} text */
function find(text) {
  [query, results, drawn] = [{ text, steps: 1 }, [], ""];
  reads.delete($("tree"));
  put($("tree"));
  setStatus("Loading…");
  refreshTree();
}

export function closeTree() {
  polling.stop();
  find(query.text);
}

/** @param {typeof choose} onChoose */
export function beginTree(onChoose) {
  choose = onChoose;
  const input = /** @type {HTMLInputElement} */ ($("find-text"));
  input.addEventListener("input", () => !input.value && query.text && find(""));
  $("find").addEventListener("submit", (event) => {
    event.preventDefault();
    find(input.value);
  });
}
