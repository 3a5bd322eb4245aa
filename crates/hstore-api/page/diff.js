// Compares two lists of lines with Myers' algorithm. The result always has every change.

/** @typedef {{ kind: "same" | "old" | "new" | "gap", text: string }} Line */

const CONTEXT_LINES = 3;

/** Beyond these limits on memory and time, the remaining lines count as replaced. */
const EDITS_MAX = 2000;
const STEPS_MAX = 20_000_000;

/** @type {(kind: Line["kind"], texts: string[]) => Line[]} */
const lines = (kind, texts) => texts.map((text) => ({ kind, text }));

/** Returns the changed lines with their context, and a gap for each omitted run. @type {(a: string[], b: string[]) => Line[]} */
export function diff(a, b) {
  let tail = 0;
  while (tail < Math.min(a.length, b.length) && a.at(-1 - tail) === b.at(-1 - tail)) tail += 1;
  const all = align(a.slice(0, a.length - tail), b.slice(0, b.length - tail)).concat(lines("same", a.slice(a.length - tail)));
  const isShown = new Uint8Array(all.length);
  all.forEach(({ kind }, at) => kind === "same" || isShown.fill(1, Math.max(0, at - CONTEXT_LINES), at + CONTEXT_LINES + 1));
  /** @type {Line[]} */
  const result = [];
  for (let at = 0; at < all.length; at += 1) {
    const first = at;
    while (!isShown[at] && isShown[at + 1] === 0) at += 1;
    result.push(at === first ? all[at] : { kind: "gap", text: `${(at + 1 - first).toLocaleString("en-US")} unchanged lines` });
  }
  return result;
}

/** @type {(a: string[], b: string[]) => Line[]} */
function align(a, b) {
  /** `reach[edits][removed]` is the furthest position in `a` after that many edits and removals, or -1. @type {Int32Array[]} */
  const reach = [];
  /** Returns the position directly after the last edit. @type {(edits: number, removed: number) => number} */
  const origin = (edits, removed) => {
    if (!edits) return 0;
    const [byAdding, byRemoving] = [reach[edits - 1][removed] ?? -1, reach[edits - 1][removed - 1] ?? -1];
    return Math.max(byAdding + edits - 2 * removed <= b.length ? byAdding : -1, byRemoving >= 0 && byRemoving < a.length ? byRemoving + 1 : -1);
  };
  let best = { edits: 0, removed: 0, x: 0, y: 0 };
  for (let edits = 0, steps = 0; edits <= EDITS_MAX && steps < STEPS_MAX; edits += 1) {
    reach.push(new Int32Array(edits + 1).fill(-1));
    for (let removed = 0; removed <= edits; removed += 1) {
      let x = origin(edits, removed);
      if (x < 0) continue;
      let y = x + edits - 2 * removed;
      for (; x < a.length && a[x] === b[y]; x += 1, y += 1) steps += 1;
      reach[edits][removed] = x;
      if (x + y > best.x + best.y) best = { edits, removed, x, y };
    }
    if (best.x === a.length && best.y === b.length) break;
  }
  const reversed = [lines("new", b.slice(best.y)), lines("old", a.slice(best.x))];
  for (let { edits, removed } = best; edits >= 0; edits -= 1) {
    const x = origin(edits, removed);
    reversed.push(lines("same", a.slice(x, reach[edits][removed])));
    if (!edits) break;
    if (x === reach[edits - 1][removed]) reversed.push(lines("new", [b[x + edits - 2 * removed - 1]]));
    else {
      reversed.push(lines("old", [a[x - 1]]));
      removed -= 1;
    }
  }
  return reversed.reverse().flat();
}
