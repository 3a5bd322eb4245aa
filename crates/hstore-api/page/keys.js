// The Keys view, and the card of the selected key. A narrow screen shows either the list or the card.

import { hasCode } from "./api.js";
import { closeChanges, openChanges } from "./changes.js";
import { confirmed, prompt } from "./dialog.js";
import { $, download, h, put, say } from "./dom.js";
import { editor, inputOf } from "./editor.js";
import { historyPanel } from "./history.js";
import { hex, readTtl, timeLeft } from "./lease.js";
import { caller, may } from "./login.js";
import { notice } from "./notice.js";
import { closePast, openPast } from "./past.js";
import { closePlans, openPlans, UNDO_LINK } from "./plans.js";
import { ONCE, poller } from "./poll.js";
import { read, remove, save } from "./store.js";
import {
  bytesOf,
  clock,
  count,
  formatJson,
  fromBase64,
  outOfPath,
  show,
  showJson,
  size,
  textOf,
  toBase64,
} from "./text.js";
import { deletePrefix, exportPrefix, importFile, transferKey, transferPrefix } from "./transfer.js";
import { beginTree, closeTree, currentPrefix, openTree, reveal } from "./tree.js";
import { button, hint, redraw } from "./view.js";
import { describe, report } from "./write.js";

/**
 * `entry` is null for a missing key, and undefined until it is read.
 * @typedef {{ key: Bytes, entry?: Entry | null, editing?: ReturnType<typeof editor>, past: ReturnType<typeof historyPanel> }} Selection
 * @typedef {{ key: Bytes, revision?: number, lease?: string, input: import("./editor.js").Input }} Draft
 * @typedef {import("./store.js").Bytes} Bytes
 * @typedef {import("./store.js").Entry} Entry
 */

/** Browsers are too slow with longer values in a text area. */
const EDIT_BYTES_MAX = 4 * 1024 * 1024;

const EMPTY = new Uint8Array();

/** The buttons above the list, and the access that each needs to some key. @type {[string, ("readable" | "writable")[], () => unknown][]} */
const TOOLS = [
  ["new-key", ["writable"], create],
  ["import-keys", ["readable", "writable"], importFile],
  ["export-keys", ["readable"], () => exportPrefix(currentPrefix)],
  ["transfer-prefix", ["readable", "writable"], () => transferPrefix(currentPrefix)],
  ["delete-prefix", ["readable", "writable"], () => deletePrefix(currentPrefix)],
];

const [card, body, expiry] = ["key-card", "key-body", "key-expiry"].map($);
const polling = poller($("key-warning"), update);

/** @type {Selection | undefined} */
let selection;
let isOpen = false;
/** Whether JSON is shown as it is stored. */
let isRaw = false;
/** The permissions that the card reflects. */
let drawnAccess = "";

/** @param {AbortSignal} signal */
async function update(signal) {
  markTools();
  const shown = selection;
  if (!shown) return ONCE;
  const known = shown.entry;
  const access = [may("readable", shown.key), may("writable", shown.key)];
  const entry = access[0] ? await read(shown.key, known, signal) : undefined;
  const lease = entry?.lease && `TTL: ${timeLeft(await readTtl(entry.lease, signal))}, lease ${hex(entry.lease)}`;
  signal.throwIfAborted();
  say(expiry, entry ? lease || "No TTL" : "");
  shown.entry = entry;
  if (entry !== undefined) shown.editing?.changed(entry);
  shown.past.follow(entry !== known);
  if (entry === known && drawnAccess === String(access)) return;
  drawnAccess = String(access);
  if (!shown.editing) draw(shown, known !== undefined && entry !== known);
}

function markTools() {
  for (const [id, needs] of TOOLS)
    $(id).toggleAttribute(
      "disabled",
      needs.some((access) => !caller[access].length),
    );
  say($("tools-hint"), caller.writable.length ? "" : "Your roles do not permit writing any keys.");
}

/** @param {Bytes} key */
const hashOf = (key) => `#keys/${encodeURIComponent(toBase64(key))}`;

/** Shows a key, unless the user keeps an unsaved edit of another. @param {Bytes} key */
async function choose(key, isFromAddress = false) {
  if (selection?.editing?.unsaved() && hashOf(selection.key) !== hashOf(key)) {
    const discards = await confirmed({
      title: "Discard changes?",
      text: "Your unsaved changes will be lost.",
      submit: "Discard",
      danger: true,
    });
    if (!discards) key = selection.key;
  }
  if (!isOpen) return;
  if (location.hash !== hashOf(key))
    history[isFromAddress ? "replaceState" : "pushState"](history.state, "", hashOf(key));
  showCard(true);
  reveal(key);
  if (selection && hashOf(selection.key) === hashOf(key)) return;
  select(key);
  await polling.restart();
}

/** Empties the card for a key that is still to be read. @type {(key: Bytes) => Selection} */
function select(key) {
  const past = historyPanel(key, {
    isRaw: () => isRaw,
    current: () => shown.entry?.revision,
    restore: (old) => restore(shown, old),
  });
  /** @type {Selection} */
  const shown = (selection = { key, past });
  polling.stop();
  drawnAccess = "";
  put($("key-name"), show(key, 8192));
  put($("key-history"), shown.past.panel);
  put(expiry);
  put(body);
  return shown;
}

/** @param {boolean} isShown */
function showCard(isShown) {
  const wasAlone = !$("tree-card").offsetParent;
  $("keys").classList.toggle("detail", isShown);
  if (!$("tree-card").offsetParent) card.focus();
  else if (wasAlone) /** @type {HTMLElement?} */ ($("tree").querySelector("[aria-current]"))?.focus();
}

/** @type {(shown: Selection, hasChanged: boolean) => void} */
function draw(shown, hasChanged) {
  const { key, entry } = shown;
  const disabled = !may("writable", key);
  const scrolled = body.querySelector("pre")?.scrollTop ?? 0;
  const past = button("History", () => shown.past.open());
  const onMoved = (/** @type {Bytes} */ moved) => shown === selection && !shown.editing && choose(moved);
  let content = [
    hint(`Your roles do not permit reading ${disabled ? "or writing " : ""}this key.`),
    button("Write a value", () => edit(shown), { disabled }),
  ];
  if (entry) {
    content = [
      ...showValue(entry, hasChanged),
      h(
        "div",
        { class: "row wrap" },
        button("Edit", () => edit(shown, entry), {
          class: "primary",
          disabled: disabled || entry.value.length > EDIT_BYTES_MAX,
        }),
        past,
        button("Rename or copy", () => transferKey(key, onMoved), { disabled: !caller.writable.length }),
        button("Download", () => download(new Blob([entry.value]), "value")),
        button("Delete", () => erase(key, entry), { class: "danger last", disabled }),
      ),
    ];
  } else if (entry === null) {
    content = [
      hasChanged ? h("p", { class: "warn" }, "This key was deleted or has expired.") : hint("Key not found."),
      h(
        "div",
        { class: "row" },
        button("Create key", () => edit(shown), { disabled }),
        past,
      ),
    ];
  }
  redraw(
    body,
    [content, disabled && entry !== undefined && hint("Your roles permit reading this key, but not writing it.")],
    card,
  );
  body.querySelector("pre")?.scrollTo(0, scrolled);
}

/** @type {(entry: Entry, hasChanged: boolean) => HTMLElement[]} */
function showValue({ value, revision }, hasChanged) {
  const text = textOf(value);
  const formatted = formatJson(text);
  const content = () => (formatted === null || isRaw ? show(value) : showJson(formatted));
  const view = h("pre", { class: "value", tabindex: 0, "aria-label": "Value" }, content());
  const toggle = h("input", {
    type: "checkbox",
    checked: isRaw,
    onchange: () => {
      isRaw = toggle.checked;
      put(view, content());
    },
  });
  const facts = `revision ${count(revision)}, ${size(value.length)}, ${text === null ? "binary" : formatted === null ? "text" : "JSON"}`;
  return [
    h(
      "div",
      { class: "row wrap" },
      h(
        "p",
        { class: "quiet push" },
        facts,
        hasChanged && h("span", { class: "warn" }, ` changed at ${clock(Date.now())}`),
      ),
      formatted !== null && formatted !== text && h("label", {}, toggle, " Raw"),
    ),
    view,
  ];
}

/** Opens the editor with a value, and the lease that a missing key gets. @type {(shown: Selection, start?: { value: Bytes, lease?: string }) => void} */
function edit(shown, { value, lease } = { value: EMPTY }) {
  if (shown === selection) showEditor(shown, { base: shown.entry ?? null, lease, input: inputOf(value) });
}

/** @type {(shown: Selection, options: { base: Entry | null, lease?: string, input: Draft["input"] }) => void} */
function showEditor(shown, options) {
  shown.editing = editor({ ...options, key: shown.key, onClose: () => reload(shown) });
  shown.past.panel.remove();
  put(body, shown.editing.panel);
  shown.editing.area.focus();
}

/** @param {Selection} shown */
async function reload(shown) {
  if (shown !== selection) return;
  select(shown.key);
  card.focus();
  if (isOpen) await polling.restart();
}

/** @type {(key: Bytes, entry: Entry) => Promise<void>} */
async function erase(key, { revision }) {
  const text = [h("p", {}, show(key, 1024)), "You can restore it from its history until that is compacted."];
  if (await confirmed({ title: "Delete this key?", text, submit: "Delete", danger: true }))
    await report(remove(key, revision), "Key deleted.", "Not deleted");
}

/** An existing key keeps its lease, and a deleted one gets that of the old revision. @type {(shown: Selection, old: Entry) => Promise<void>} */
async function restore(shown, old) {
  const { key, entry } = shown;
  const text = `The old value will be written as a new revision. ${(entry ?? old).lease ? "The key keeps its TTL." : "The key has no TTL."}`;
  if (!(await confirmed({ title: `Restore revision ${count(old.revision)}?`, text, submit: "Restore" }))) return;
  try {
    const revision = await save(key, old.value, entry?.revision ?? 0, entry ? { keeps: true } : { lease: old.lease });
    notice(`Restored as revision ${count(revision)}.`);
    if (!shown.editing) await reload(shown);
  } catch (error) {
    if (!hasCode(error, "lease_not_found")) return notice(describe("Not restored", error), true);
    notice("Not restored: the key's lease has ended. Choose another expiry, and save.", true);
    edit(shown, old);
  }
}

async function create() {
  const fields = [{ name: "name", label: "Key", value: currentPrefix, required: true }];
  let key = EMPTY;
  const isNamed = await prompt(
    { title: "New key", text: "Slashes in the name form the branches of the tree.", submit: "Continue", fields },
    async ({ name }, _isOther, signal) => {
      key = bytesOf(name);
      if (!may("writable", key))
        throw new Error("Your roles do not permit writing this key. The Users view lists what they permit.");
      if (may("readable", key) && (await read(key, null, signal)))
        throw new Error("This key exists. Choose another name, or select it in the list to edit it.");
    },
  );
  if (!isNamed) return;
  await choose(key);
  if (selection && !selection.entry && !selection.editing) edit(selection);
}

/** Returns the unsaved edit, if any. @type {() => Draft | null} */
export function keysDraft() {
  const input = selection?.editing?.unsaved();
  return selection && input
    ? { key: selection.key, revision: selection.editing?.revision, lease: selection.editing?.lease, input }
    : null;
}

/** Continues an edit, which is still guarded by the revision that it began with. @param {Draft} draft */
export function restoreKeysDraft({ key, revision, lease, input }) {
  showEditor(select(key), { base: revision ? { revision, value: EMPTY } : null, lease, input });
}

export const keys = {
  /** @param {string} rest A key, or the link to an undo. */
  open(rest) {
    if (!isOpen) {
      isOpen = true;
      openTree();
      openChanges();
      openPast();
      polling.restart();
    }
    openPlans(rest);
    const key = rest.startsWith(UNDO_LINK) ? null : fromBase64(textOf(outOfPath(rest)) ?? "");
    if (key?.length) choose(key, true);
    else showCard(false);
  },

  /** Keeps only an edit. Everything else is read again when the view opens. */
  close() {
    isOpen = false;
    polling.stop();
    if (selection && !selection.editing) select(selection.key);
    closeTree();
    closeChanges();
    closePast();
    closePlans();
  },
};

beginTree(choose);
for (const [id, , run] of TOOLS) $(id).addEventListener("click", () => run());
