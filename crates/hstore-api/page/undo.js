// The banner that reports a change to many keys, and undoes it as `hstore-cli revert --until` does.

import { clusterId } from "./cluster.js";
import { $, h, put } from "./dom.js";
import { apply, differences, KEYS_MAX, SKIPS, stored } from "./plan.js";
import { hasCode } from "./store.js";
import { bytesOf, count, keyCount, show, textOf, toBase64 } from "./text.js";
import { button, failure, hint, messageOf } from "./view.js";

/**
 * The changes to `keys` after revision `to`, up to revision `until`, without the values written at the revisions in `except`.
 * @typedef {{ keys: import("./store.js").Bytes[], isPrefix: boolean, to: number, until?: number, except?: number[] }} Span
 */

/** @param {Span} span */
export function revertCommand({ keys, isPrefix, to, until, except }) {
  const texts = keys.map((key) => textOf(key) ?? "\0");
  const isPlain = !texts.some((text) => /^-|[\p{C}\\]/u.test(text));
  const words = (isPlain ? texts : ["--base64", ...keys.map(toBase64)]).map((word) => (/^[\w/.-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`));
  return ["hstore-cli revert", ...words, isPrefix && "--prefix", except?.length && `--except ${except}`, `--to ${to}`, until && `--until ${until}`, `--cluster-id ${clusterId()}`].filter(Boolean).join(" ");
}

/** Counts the skipped keys by reason. */
export function skipTally() {
  /** @type {Map<import("./plan.js").Skip, { total: number, first: Uint8Array }>} */
  const tally = new Map();
  return {
    /** @type {import("./plan.js").Listener["skipped"]} */
    add({ key, next }, skip) {
      const { total = 0, first = next?.key ?? key } = tally.get(skip) ?? {};
      tally.set(skip, { total: total + 1, first });
    },
    total: () => [...tally.values()].reduce((sum, { total }) => sum + total, 0),
    report: () => [...tally].map(([skip, { total, first }]) => h("p", {}, `${keyCount(total)} skipped: ${SKIPS[skip]} (`, show(first, 200), total > 1 ? ", …)" : ")")),
  };
}

/** Omits the first `handled` changes. @type {(span: Required<Span>, handled: number) => AsyncGenerator<import("./plan.js").Change>} */
async function* reversed({ keys, isPrefix, to, until, except }, handled) {
  for (const key of keys) {
    for await (const change of differences(stored(key, isPrefix, until), stored(key, isPrefix, to))) {
      if (!except.includes(change.old?.revision ?? 0) && (handled -= 1) < 0) yield change;
    }
  }
}

/**
 * Adds to `except` what other clients wrote between a plan's `revisions`. Returns whether that covers all their changes.
 * @type {(span: Required<Span>, revisions: number[], deleted: number) => Promise<boolean>}
 */
export async function excludeOthers(span, revisions, deleted) {
  if (span.until - span.to === revisions.length) return true;
  for await (const { old } of reversed(span, 0)) {
    if (!old) deleted -= 1;
    else if (!revisions.includes(old.revision)) span.except.push(old.revision);
  }
  return deleted >= 0;
}

/** @type {(done: { title: unknown, total: number, notes?: unknown[] }, span: Required<Span>, onChange: () => void) => void} */
export function offerUndo({ title, total, notes }, span, onChange) {
  const status = h("div", { role: "status" }, notes, hint("To undo this later: ", h("code", {}, show(bytesOf(revertCommand(span))))));
  const [undoButton, dismiss] = [button("Undo", undo), button("Dismiss", () => banner.remove())];
  const banner = h("div", { class: "card undo", tabindex: -1 },
    h("div", { class: "row wrap" }, h("h3", { class: "push" }, title), h("span", { class: "row" }, total <= KEYS_MAX && undoButton, dismiss)), status);
  $("keys").before(banner);
  banner.focus();

  const skips = skipTally();
  const counts = { restored: 0, removed: 0 };
  const handled = () => counts.restored + counts.removed + skips.total();
  const report = () => [...Object.entries(counts).map(([verb, keys]) => keys > 0 && h("p", {}, `${keyCount(keys)} ${verb}`)), ...skips.report()];

  /** @param {import("./plan.js").Change[]} batch */
  function written(batch) {
    for (const { next } of batch) counts[next ? "restored" : "removed"] += 1;
    put(status, hint(`Undoing: ${count(handled())} done. Keep this tab open.`));
  }

  async function undo() {
    banner.focus();
    undoButton.disabled = dismiss.disabled = true;
    try {
      await apply(reversed(span, handled()), { written, skipped: skips.add, skipsConflicts: true });
      put(status, report());
      undoButton.remove();
    } catch (error) {
      put(status, report(), failure(hasCode(error, "compacted")
        ? `The history is compacted. Restore revision ${span.to} from a backup.`
        : `The undo stopped after ${keyCount(handled())}: ${messageOf(error)}. Press Undo to continue.`));
    }
    undoButton.disabled = dismiss.disabled = false;
    onChange();
  }
}
