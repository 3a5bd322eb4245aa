// Finds keys by a part of their name. The store has no index for this, so names are scanned in steps.

import { decode, prefixRange } from "./ranges.js";
import { clip, toRange, toSpan } from "./spans.js";
import { range } from "./store.js";
import { bytesOf } from "./text.js";

/**
 * `rest` is still to be scanned, and `matches` are base64.
 * @typedef {{ text: string, rest: import("./spans.js").Span[], matches: string[], scanned: number }} Search
 */

export const REQUEST_KEYS = 2000;

/** A step ends at the first of these limits. */
const STEP_KEYS = 20000;
const STEP_BYTES = 8 * 1024 * 1024;
const STEP_MATCHES = 100;

const lossy = new TextDecoder();

/**
 * Keys that start with the text come first, so that a prefix is found in a store of any size.
 * @type {(text: string, spans: Search["rest"]) => Search}
 */
export function newSearch(text, spans) {
  const prefix = toSpan(prefixRange(bytesOf(text)));
  const rest = [prefix, { end: prefix.start }, { start: prefix.end }].flatMap((bounds) => clip(spans, bounds));
  return { text, rest, matches: [], scanned: 0 };
}

/** Returns the search after one more step. @type {(search: Search, signal: AbortSignal) => Promise<Search>} */
export async function advance(search, signal) {
  const wanted = search.text.toLowerCase();
  const matches = [];
  let [rest, scanned, bytes] = [search.rest, 0, 0];
  while (rest.length && scanned < STEP_KEYS && bytes < STEP_BYTES && matches.length < STEP_MATCHES) {
    const { kvs, more } = await range({ ...toRange(rest[0]), keys_only: true, limit: Math.min(REQUEST_KEYS, STEP_KEYS - scanned) + 1 }, signal);
    // The extra key starts the next request. A successor of the last one could exceed the key size limit.
    const last = more ? kvs.length - 1 : kvs.length;
    let at = 0;
    for (; at < last && matches.length < STEP_MATCHES; at += 1) {
      const key = decode(kvs[at].key);
      bytes += key.length;
      if (lossy.decode(key).toLowerCase().includes(wanted)) matches.push(kvs[at].key);
    }
    scanned += at;
    rest = kvs[at] ? [{ ...rest[0], start: atob(kvs[at].key) }, ...rest.slice(1)] : rest.slice(1);
  }
  return { text: search.text, rest, matches: [...search.matches, ...matches], scanned: search.scanned + scanned };
}
