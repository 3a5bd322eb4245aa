// Key ranges in a form that can be compared.

import { decode, prefixRange } from "./ranges.js";
import { toBase64 } from "./text.js";

/** The bounds have one character per byte, and `end` is exclusive. @typedef {{ start: string, end: string }} Span */

/** Sorts after every key. */
const NO_END = "\u0100";

/** @type {(range: import("./ranges.js").KeyRange) => Span} */
export function toSpan({ key = "", range_end = "" }) {
  const [start, end] = [atob(key) || "\0", atob(range_end)];
  return { start, end: end === "\0" ? NO_END : end || `${start}\0` };
}

/** Returns the span of one key. @param {Uint8Array} key */
export const bytesSpan = (key) => toSpan({ key: toBase64(key) });

/** @param {Span} span */
export const toRange = ({ start, end }) => ({
  key: btoa(start),
  range_end: end === `${start}\0` ? "" : btoa(end === NO_END ? "\0" : end),
});

/** Returns the prefix whose keys are exactly those of a span, if any. @param {Span} span */
export function prefixOf({ start, end }) {
  const prefix = decode(start === "\0" && end === NO_END ? "" : btoa(start));
  return toSpan(prefixRange(prefix)).end === end ? prefix : null;
}

/** Returns the parts of `spans` within the bounds. @type {(spans: Span[], bounds: Partial<Span>) => Span[]} */
export const clip = (spans, { start = "", end = NO_END }) =>
  spans
    .map((span) => ({ start: span.start > start ? span.start : start, end: span.end < end ? span.end : end }))
    .filter((span) => span.start < span.end);

/** Returns whether `spans`, which neither overlap nor touch, have all keys of another. @type {(spans: Span[], span: Span) => boolean} */
export const covers = (spans, { start, end }) => spans.some((span) => span.start <= start && end <= span.end);
