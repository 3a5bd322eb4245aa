// Edits the value and the expiry of one key.
//
// Invariants:
// - A save replaces only a revision that the user has seen.
// - A key loses its lease only if the user chooses another expiry.

import { confirmed, notice } from "./dialog.js";
import { h, put, say } from "./dom.js";
import { hasCode, read, write } from "./store.js";
import { bytesOf, count, formatJson, fromBase64, plain, show, size, textOf, toBase64 } from "./text.js";
import { button, hint, messageOf } from "./view.js";

/**
 * @typedef {import("./store.js").Bytes} Bytes
 * @typedef {import("./store.js").Entry} Entry
 */

/** Longer text is not parsed at every keystroke. */
const CHECKED_BYTES_MAX = 1024 * 1024;

const JSON_START = /^\s*[[{]/;

/**
 * A text area turns every line ending into LF, so `toText` returns null for a value that would change.
 * @type {Record<string, { toText: (value: Bytes) => string | null, toBytes: (text: string) => Bytes | null }>}
 */
const ENCODINGS = {
  text: { toText: (value) => textWithout(value, /[\r\0]/), toBytes: bytesOf },
  "text (CRLF)": { toText: (value) => textWithout(value, /\r(?!\n)|(?<!\r)\n|\0/), toBytes: (text) => bytesOf(text.replaceAll("\n", "\r\n")) },
  base64: { toText: toBase64, toBytes: fromBase64 },
};

/** @type {(value: Bytes, pattern: RegExp) => string | null} */
function textWithout(value, pattern) {
  const text = textOf(value);
  return text === null || pattern.test(text) ? null : text;
}

/**
 * Returns an editor that starts with `draft` and replaces `base`, which is null for a missing key.
 * @param {{ key: Bytes, base: Entry | null, draft: { value: Bytes, lease?: string }, onClose: () => unknown }} options
 */
export function editor({ key, base, draft, onClose }) {
  const value = valueField(draft.value);
  const conflict = h("div", { class: "conflict", role: "alert", hidden: true });
  const seconds = h("input", { type: "number", min: 1, value: 60, required: true, disabled: true, "aria-label": "TTL in seconds" });
  const expiry = h("select", { onchange: () => (seconds.disabled = expiry.value !== "ttl") },
    h("option", { value: "keep" }, base || draft.lease ? "unchanged" : "never"),
    (base || draft.lease) && h("option", { value: "never" }, "never"), h("option", { value: "ttl" }, "after seconds:"));
  let seen = base?.revision;
  let isSaving = false;

  /** @param {Entry | null} replaced */
  async function save(replaced) {
    const bytes = value.bytes();
    if (isSaving || !bytes || !seconds.reportValidity()) return;
    const kept = replaced ? { ignore_lease: true } : { lease: draft.lease };
    const chosen = expiry.value === "keep" ? kept : expiry.value === "ttl" ? { ttl: seconds.valueAsNumber } : {};
    if (!(await confirmJson(replaced?.value, bytes))) return;
    isSaving = true;
    try {
      const revision = await write(key, bytes, replaced?.revision ?? 0, chosen);
      await onClose();
      notice(`Saved as revision ${count(revision)}.`);
    } catch (error) {
      const current = hasCode(error, "conflict") ? await read(key).catch(() => undefined) : undefined;
      if (current !== undefined) showConflict(current);
      else notice(`Not saved: ${hasCode(error, "lease_not_found") ? "the key's lease has ended. Choose another expiry." : messageOf(error)}`, true);
    }
    isSaving = false;
  }

  /** @param {Entry | null} current */
  function showConflict(current) {
    seen = current?.revision;
    conflict.hidden = false;
    put(conflict, h("h4", {}, `✕ Conflict: this key ${current ? "was modified by another client" : "no longer exists"}`),
      current ? [h("p", {}, `Current value (revision ${count(seen)}):`), h("pre", { class: "value" }, show(current.value))] : h("p", {}, "The key was deleted or has expired."),
      h("div", { class: "row wrap" }, button("Discard my changes", onClose), h("button", { type: "button", class: "danger", onclick: () => save(current) }, "Overwrite")));
  }

  /** @param {Entry | null} current */
  function changed(current) {
    if (isSaving || !conflict.hidden || current?.revision === seen) return;
    conflict.hidden = false;
    put(conflict, h("h4", {}, current ? "! Another client modified this key just now" : "! This key was deleted or expired just now"),
      h("p", {}, "Saving will show the conflict before anything is overwritten."));
  }

  /** @param {KeyboardEvent} event */
  const onkeydown = (event) => event.key === "Enter" && (event.ctrlKey || event.metaKey) && !event.repeat && save(base);
  const panel = h("div", { class: "editor", onkeydown },
    hint(base ? `editing revision ${count(base.revision)}` : "new key"), conflict,
    h("div", { class: "row wrap" }, h("label", {}, "Encoding ", value.encoding), h("span", { class: "row" }, h("label", {}, "Expiry ", expiry), seconds)),
    value.area, value.status,
    h("div", { class: "row wrap" }, h("button", { type: "button", class: "primary", onclick: () => save(base) }, "Save"),
      button("Format JSON", value.format), button("Cancel", onClose), h("span", { class: "quiet from-small" }, "Ctrl+Enter saves")));
  return { panel, changed, area: value.area };
}

/** Asks before a valid JSON object or array becomes invalid. @type {(old: Bytes | undefined, value: Bytes) => Promise<boolean>} */
async function confirmJson(old, value) {
  const before = (old && textOf(old)) ?? "";
  const problem = JSON_START.test(before) && !jsonProblem(before) && jsonProblem(textOf(value) ?? "");
  return !problem || confirmed({ title: "Save invalid JSON?", text: plain(`The value is no longer valid JSON: ${problem}`), yes: "Save anyway", danger: true, typed: null });
}

/** @param {Bytes} initial */
function valueField(initial) {
  const names = Object.keys(ENCODINGS);
  let mode = names.find((name) => ENCODINGS[name].toText(initial) !== null) ?? "base64";
  const encoding = h("select", { onchange: convert }, names.map((name) => h("option", { selected: name === mode }, name)));
  const area = h("textarea", { rows: 14, spellcheck: "false", autocomplete: "off", autocapitalize: "off", "aria-label": "New value", oninput: describe });
  const status = h("p", { class: "quiet", role: "status" });
  const bytes = () => ENCODINGS[mode].toBytes(area.value);

  function describe() {
    const value = bytes();
    say(status, value ? size(value.length) + (mode !== "base64" && value.length < CHECKED_BYTES_MAX ? jsonStatus(area.value) : "") : "✕ Invalid base64.");
  }

  function convert() {
    const value = bytes();
    const text = [mode, encoding.value].includes("base64") ? value && ENCODINGS[encoding.value].toText(value) : area.value;
    if (text === null) {
      say(status, `✕ This value cannot be edited as ${encoding.value}.`);
      encoding.value = mode;
      return;
    }
    [mode, area.value] = [encoding.value, text];
    describe();
  }

  function format() {
    area.value = formatJson(area.value) ?? area.value;
    describe();
  }

  area.value = ENCODINGS[mode].toText(initial);
  describe();
  return { encoding, area, status, bytes, format };
}

/** @param {string} text */
function jsonStatus(text) {
  const problem = jsonProblem(text);
  return !problem ? ", ✓ JSON" : JSON_START.test(text) ? `, not JSON: ${problem}` : "";
}

/** @param {string} text */
function jsonProblem(text) {
  try {
    JSON.parse(text);
    return "";
  } catch (error) {
    return messageOf(error);
  }
}
