// The history of a prefix, which also finds deleted keys and restores them.

import { get, messageOf } from "./api.js";
import { $, h, put } from "./dom.js";
import { stamp } from "./history.js";
import { caller, may } from "./login.js";
import { notice } from "./notice.js";
import { runPlan } from "./plans.js";
import { ONCE, poller } from "./poll.js";
import { keyLink } from "./ranges.js";
import { bytesField } from "./store.js";
import { bytesOf, count, inPath, textOf, toBase64 } from "./text.js";
import { suggestedPrefix } from "./tree.js";
import { button, hint, redraw } from "./view.js";

/** @typedef {{ revision: number, deleted: boolean, time?: string, time_doubtful?: boolean, user?: string, lease_ended?: boolean }} PastChange */

const box = /** @type {HTMLDetailsElement} */ ($("past-box"));
const [input, onlyDeleted] = ["past-prefix", "past-deleted"].map((id) => /** @type {HTMLInputElement} */ ($(id)));
const [list, status] = [$("past-changes"), $("past-status")];
const polling = poller($("past-warning"), update);

/** The page that is shown: the changes before a revision, or the newest for 0. */
let shown = { prefix: "", before: 0 };
let drawn = "";

export function closePast() {
  polling.stop();
  drawn = "";
  put(list);
  put(status);
}

export function openPast(before = 0, prefix = input.value) {
  closePast();
  shown = { prefix, before };
  if (box.open) polling.restart();
}

/** @param {AbortSignal} signal */
async function update(signal) {
  const { prefix, before } = shown;
  /** @type {{ changes: PastChange[], before?: number, partial: boolean, compacted_revision: number }} */
  const page = await get(`/changes?prefix=${inPath(bytesOf(prefix))}&before=${before}&deleted=${onlyDeleted.checked}`, {
    signal,
  });
  const state = JSON.stringify([page.changes, page.before, page.compacted_revision, caller.writable]);
  if (state !== drawn) {
    const revisions = [...new Set(page.changes.map(({ revision }) => revision))];
    redraw(
      list,
      revisions.map((revision) =>
        group(
          prefix,
          page.changes.filter((change) => change.revision === revision),
        ),
      ),
    );
    redraw(status, [
      !revisions.length && hint(page.before ? `None since revision ${count(page.before)}.` : "None."),
      page.partial && hint("This revision has more changes. To find one of them, enter a longer prefix."),
      page.before
        ? button("Show older changes", () => openPast(page.before, prefix))
        : page.compacted_revision > 0 &&
          hint(`The history before revision ${count(page.compacted_revision)} is compacted.`),
    ]);
  }
  drawn = state;
  return before ? ONCE : undefined;
}

/** Shows the changes of one revision. @type {(prefix: string, changes: PastChange[]) => HTMLElement} */
function group(prefix, changes) {
  const { revision } = changes[0];

  /** @type {(key: Uint8Array, isPrefix: boolean) => Promise<unknown>} */
  const restore = (key, isPrefix) =>
    // The values that the revision wrote stay, so that a restore removes nothing.
    runPlan({
      kind: "revert",
      keys: [toBase64(key)],
      prefix: isPrefix,
      to: revision - 1,
      until: revision,
      except: [[revision, revision]],
    }).catch((error) => notice(`Not restored: ${messageOf(error)}`, true));

  /** @param {PastChange} change */
  function line(change) {
    const key = bytesField(change, "key");
    const attributes = { "aria-label": `Restore ${textOf(key) ?? toBase64(key)}`, disabled: !may("writable", key) };
    return h(
      "li",
      { class: "row" },
      h(
        "span",
        { class: "push" },
        h("span", { class: "quiet" }, change.deleted ? "deleted " : "set "),
        keyLink(toBase64(key)),
      ),
      change.deleted && button("Restore", () => restore(key, false), attributes),
    );
  }

  const deleted = changes.filter((change) => change.deleted).map((change) => bytesField(change, "key"));
  const restoreAll = button("Restore all", () => restore(bytesOf(prefix), true), {
    disabled: !deleted.every((key) => may("writable", key)),
  });
  return h(
    "li",
    {},
    h(
      "div",
      { class: "row wrap" },
      h("span", { class: "push" }, `revision ${count(revision)}`, stamp(changes[0])),
      deleted.length > 1 && restoreAll,
    ),
    h("ul", {}, changes.map(line)),
  );
}

onlyDeleted.addEventListener("change", () => openPast());
$("past-form").addEventListener("submit", (event) => {
  event.preventDefault();
  openPast();
});
box.addEventListener("toggle", () => {
  if (box.open) input.value = suggestedPrefix();
  openPast();
});
