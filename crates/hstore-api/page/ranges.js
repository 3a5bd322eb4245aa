// Keys and key ranges as the JSON gateway encodes them.

import { h } from "./dom.js";
import { fromBase64, show, toBase64 } from "./text.js";

/** @typedef {{ key?: string, range_end?: string }} KeyRange */

/** A single zero byte, which stands for no bound. */
const UNBOUNDED = "AA==";
const SHOWN_BYTES_MAX = 256;

export const decode = (base64 = "") => fromBase64(base64) ?? new Uint8Array();

export const showEncoded = (base64 = "") => show(decode(base64), SHOWN_BYTES_MAX);

/** @param {string} key */
export const keyLink = (key) => h("a", { href: `#keys/${encodeURIComponent(key)}` }, showEncoded(key));

/** @param {Uint8Array} prefix */
export function prefixRange(prefix) {
  const end = prefix.slice(0, prefix.findLastIndex((byte) => byte < 0xff) + 1);
  if (end.length) end[end.length - 1] += 1;
  return { key: toBase64(prefix) || UNBOUNDED, range_end: toBase64(end) || UNBOUNDED };
}

/** @param {KeyRange} range */
export function showRange({ key = UNBOUNDED, range_end: end }) {
  if (!end) return ["key ", showEncoded(key)];
  if (end === UNBOUNDED) return key === UNBOUNDED ? ["all keys"] : ["from ", showEncoded(key)];
  if (end === prefixRange(decode(key)).range_end) return ["prefix ", showEncoded(key)];
  return ["from ", showEncoded(key), " to before ", showEncoded(end)];
}
