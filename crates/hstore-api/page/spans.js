// Key ranges in a form that can be compared, and the ranges that the user may read.

import { get, post } from "./api.js";
import { mapLimited } from "./list.js";
import { decode, prefixRange } from "./ranges.js";

/** The bounds have one character per byte, and `end` is exclusive. @typedef {{ start: string, end: string }} Span */

/** Sorts after every key. */
const NO_END = "\u0100";

/** @type {(range: import("./ranges.js").KeyRange) => Span} */
export function toSpan({ key = "", range_end = "" }) {
  const [start, end] = [atob(key) || "\0", atob(range_end)];
  return { start, end: end === "\0" ? NO_END : end || `${start}\0` };
}

/** @param {Span} span */
export const toRange = ({ start, end }) => ({ key: btoa(start), range_end: end === `${start}\0` ? "" : btoa(end === NO_END ? "\0" : end) });

/** Returns the prefix whose keys are exactly those of a span, if any. @param {Span} span */
export function prefixOf({ start, end }) {
  const prefix = decode(start === "\0" && end === NO_END ? "" : btoa(start));
  return toSpan(prefixRange(prefix)).end === end ? prefix : null;
}

/** Returns the parts of `spans` within the bounds. @type {(spans: Span[], bounds: Partial<Span>) => Span[]} */
export const clip = (spans, { start = "", end = NO_END }) => spans
  .map((span) => ({ start: span.start > start ? span.start : start, end: span.end < end ? span.end : end }))
  .filter((span) => span.start < span.end);

/** Returns the spans that the user may read, in order and without overlaps. @param {AbortSignal} [signal] */
export async function readableSpans(signal) {
  const caller = await get("/cluster/whoami", { signal });
  if (caller.may_administer) return [{ start: "\0", end: NO_END }];
  const { roles = [] } = await post("/v3/auth/user/get", { name: caller.user }, { signal });
  const granted = await mapLimited(roles, async (role) => (await post("/v3/auth/role/get", { role }, { signal })).perm ?? []);
  const spans = granted.flat().filter(({ permType }) => permType !== "WRITE").map(toSpan);
  /** @type {Span[]} */
  const merged = [];
  for (const span of spans.sort((a, b) => (a.start < b.start ? -1 : 1))) {
    const last = merged.at(-1);
    if (!last || last.end <= span.start) merged.push(span);
    else if (last.end < span.end) last.end = span.end;
  }
  return merged;
}
