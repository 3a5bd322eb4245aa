// The history of a prefix, which also finds deleted keys and restores them.

import { get } from "./api.js";
import { $, h, put } from "./dom.js";
import { stamp } from "./history.js";
import { keyLink } from "./ranges.js";
import { prefixOf, readableSpans } from "./spans.js";
import { bytesField } from "./store.js";
import { bytesOf, count, inPath, plain, show, textOf, toBase64 } from "./text.js";
import { currentPrefix } from "./tree.js";
import { offerUndo } from "./undo.js";
import { button, failure, hint } from "./view.js";

/** @typedef {{ revision: number, deleted: boolean, time?: string, time_doubtful?: boolean, user?: string, lease_ended?: boolean }} PastChange */

const box = /** @type {HTMLDetailsElement} */ ($("past-box"));
const [input, onlyDeleted] = ["past-prefix", "past-deleted"].map((id) => /** @type {HTMLInputElement} */ ($(id)));
const [list, status] = [$("past-changes"), $("past-status")];
let loading = new AbortController();

/** @type {() => void} */
let onChange = () => {};

export function closePast() {
  loading.abort();
  put(list);
  put(status);
}

/** Shows one page of the changes before a revision. */
async function load(before = 0, prefix = input.value) {
  closePast();
  const { signal } = (loading = new AbortController());
  put(status, hint("Loading…"));
  try {
    /** @type {{ changes: PastChange[], before?: number, partial: boolean, compacted_revision: number }} */
    const page = await get(`/changes?prefix=${inPath(bytesOf(prefix))}&before=${before}&deleted=${onlyDeleted.checked}`, { signal });
    const revisions = [...new Set(page.changes.map(({ revision }) => revision))];
    put(list, revisions.map((revision) => group(prefix, page.changes.filter((change) => change.revision === revision))));
    put(status,
      !revisions.length && hint(page.before ? `None since revision ${count(page.before)}.` : "None."),
      page.partial && hint("This revision has more changes. To find one of them, enter a longer prefix."),
      page.before ? button("Show older changes", () => load(page.before, prefix))
        : page.compacted_revision > 0 && hint(`The history before revision ${count(page.compacted_revision)} is compacted.`));
  } catch (error) {
    if (!signal.aborted) put(status, failure(error));
  }
}

/** Shows the changes of one revision. @type {(prefix: string, changes: PastChange[]) => HTMLElement} */
function group(prefix, changes) {
  const { revision } = changes[0];
  // The values that the revision wrote stay, so that a restore removes nothing.
  const span = { to: revision - 1, until: revision, except: [revision] };
  const total = changes.filter(({ deleted }) => deleted).length;
  const restoreAll = () => offerUndo({ title: [`Restoring what revision ${count(revision)} deleted under `, plain(prefix)], total }, { ...span, keys: [bytesOf(prefix)], isPrefix: true }, changed).undo();
  /** @param {PastChange} change */
  function line(change) {
    const key = bytesField(change, "key");
    const restore = button("Restore", () => offerUndo({ title: ["Restoring ", show(key, 200)], total: 1 }, { ...span, keys: [key], isPrefix: false }, changed).undo());
    restore.setAttribute("aria-label", `Restore ${textOf(key) ?? toBase64(key)}`);
    return h("li", { class: "row" }, h("span", { class: "push" }, h("span", { class: "quiet" }, change.deleted ? "deleted " : "set "), keyLink(toBase64(key))), change.deleted && restore);
  }
  return h("li", {},
    h("div", { class: "row wrap" }, h("span", { class: "push" }, `revision ${count(revision)}`, stamp(changes[0])), total > 1 && button("Restore all", restoreAll)),
    h("ul", {}, changes.map(line)));
}

function changed() {
  onChange();
  if (box.open) load();
}

/** @param {() => unknown} listener Called after a restore. */
export function beginPast(listener) {
  onChange = listener;
  onlyDeleted.addEventListener("change", () => load());
  $("past-form").addEventListener("submit", (event) => {
    event.preventDefault();
    load();
  });
  box.addEventListener("toggle", async () => {
    if (!box.open) return closePast();
    // If the permissions cannot be read, the request reports the cause.
    input.value = currentPrefix || (textOf((await readableSpans().catch(() => [])).map(prefixOf).find(Boolean)) ?? "");
    await load();
  });
}
