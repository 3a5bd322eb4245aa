// Edits the value and the expiry of one key.
//
// Invariants:
// - A save replaces only a revision that the user has seen, unless they may not read the key and confirm that.
// - The text stays, and cannot change, until its save is confirmed.
// - A key loses its lease only if the user chooses another expiry.

import { get, hasCode, messageOf } from "./api.js";
import { confirmed } from "./dialog.js";
import { h, put, say } from "./dom.js";
import { showDiff, stamp } from "./history.js";
import { may } from "./login.js";
import { notice } from "./notice.js";
import { keyPath, read, save as saveKey } from "./store.js";
import { bytesOf, count, formatJson, fromBase64, plain, size, textOf, toBase64 } from "./text.js";
import { button, hint } from "./view.js";
import { describe, UnknownOutcome } from "./write.js";

/**
 * `Input` is the state of the controls.
 * @typedef {import("./store.js").Bytes} Bytes
 * @typedef {import("./store.js").Entry} Entry
 * @typedef {{ encoding: string, text: string, expiry: string, seconds: string }} Input
 */

/** Longer text is not parsed at every keystroke. */
const CHECKED_BYTES_MAX = 1024 * 1024;

const JSON_START = /^\s*[[{]/;

const UNSEEN = {
  title: "Overwrite any existing value?",
  text: "You may not read this key. If it exists, it loses its value and its TTL.",
  submit: "Save anyway",
  danger: true,
};

/**
 * A text area turns every line ending into LF, so `toText` returns null for a value that would change.
 * @type {Record<string, { toText: (value: Bytes) => string | null, toBytes: (text: string) => Bytes | null }>}
 */
const ENCODINGS = {
  text: { toText: (value) => textWithout(value, /[\r\0]/), toBytes: bytesOf },
  "text (CRLF)": {
    toText: (value) => textWithout(value, /\r(?!\n)|(?<!\r)\n|\0/),
    toBytes: (text) => bytesOf(text.replaceAll("\n", "\r\n")),
  },
  base64: { toText: toBase64, toBytes: fromBase64 },
};

/** @type {(value: Bytes, pattern: RegExp) => string | null} */
function textWithout(value, pattern) {
  const text = textOf(value);
  return text === null || pattern.test(text) ? null : text;
}

/** @type {(value: Bytes) => Input} */
export function inputOf(value) {
  const encoding = Object.keys(ENCODINGS).find((name) => ENCODINGS[name].toText(value) !== null) ?? "base64";
  return { encoding, text: String(ENCODINGS[encoding].toText(value)), expiry: "keep", seconds: "60" };
}

/**
 * Returns an editor that replaces `base`, which is null for a missing key. That then gets `lease`.
 * @param {{ key: Bytes, base: Entry | null, lease?: string, input: Input, onClose: () => unknown }} options
 */
export function editor({ key, base, lease, input, onClose }) {
  const value = valueField(input);
  const conflict = h("div", { class: "conflict", role: "alert", hidden: true });
  const seconds = h("input", {
    type: "number",
    min: 1,
    value: input.seconds,
    required: true,
    disabled: input.expiry !== "ttl",
    "aria-label": "TTL in seconds",
  });
  const choices = [
    ["keep", base || lease ? "unchanged" : "never"],
    ...(base || lease ? [["never", "never"]] : []),
    ["ttl", "after seconds:"],
  ];
  const expiry = h(
    "select",
    { onchange: () => (seconds.disabled = expiry.value !== "ttl") },
    choices.map(([choice, label]) => h("option", { value: choice, selected: choice === input.expiry }, label)),
  );
  const stored = JSON.stringify(inputOf(base?.value ?? new Uint8Array()));
  const isBlind = !may("readable", key);
  let seen = base?.revision;
  let mayHaveSaved = false;

  /** Returns the input, unless it has no changes. */
  function unsaved() {
    const current = {
      encoding: value.encoding.value,
      text: value.area.value,
      expiry: expiry.value,
      seconds: seconds.value,
    };
    return JSON.stringify(current) === stored ? null : current;
  }

  /** @param {Entry | null} replaced */
  async function save(replaced) {
    const bytes = value.bytes();
    if (panel.disabled || !bytes || !seconds.reportValidity()) return;
    const kept = replaced ? { keeps: !isBlind } : { lease };
    const chosen = expiry.value === "keep" ? kept : expiry.value === "ttl" ? { ttl: seconds.valueAsNumber } : {};
    if (!(await (isBlind ? confirmed(UNSEEN) : confirmJson(replaced?.value, bytes)))) return;
    panel.disabled = true;
    try {
      const revision = await saveKey(key, bytes, isBlind ? null : (replaced?.revision ?? 0), chosen);
      await onClose();
      return notice(`Saved as revision ${count(revision)}.`);
    } catch (error) {
      mayHaveSaved ||= error instanceof UnknownOutcome;
      const current = hasCode(error, "conflict", "key_not_found") ? await read(key).catch(() => undefined) : undefined;
      if (current !== undefined) await showConflict(current, bytes);
      else if (hasCode(error, "lease_not_found"))
        notice("Not saved: the key's lease has ended. Choose another expiry.", true);
      else notice(describe("Not saved", error), true);
    }
    panel.disabled = false;
    value.area.focus();
  }

  const ownSaveHint = () => mayHaveSaved && h("p", {}, "This may be your own earlier save, whose outcome was unknown.");

  /** @type {(current: Entry | null, own: Bytes) => Promise<void>} */
  async function showConflict(current, own) {
    seen = current?.revision;
    // The conflict is worth showing without its author.
    const past =
      current && (await get(`${keyPath("/history", key)}&limit=1&before=${current.revision + 1}`).catch(() => null));
    conflict.hidden = false;
    put(
      conflict,
      h("h4", {}, `✕ Conflict: not saved, because this key ${current ? "has been modified" : "no longer exists"}`),
      current
        ? [
            h("p", {}, `It is now at revision ${count(seen)}`, stamp(past?.records[0] ?? {})),
            ownSaveHint(),
            h("p", {}, "Overwriting it would change:"),
            showDiff([current.value, own], false),
          ]
        : h("p", {}, "The key was deleted or has expired."),
      h(
        "div",
        { class: "row wrap" },
        button("Discard my changes", onClose),
        button("Overwrite", () => save(current), { class: "danger" }),
      ),
    );
  }

  /** @param {Entry | null} current */
  function changed(current) {
    if (panel.disabled || !conflict.hidden || current?.revision === seen) return;
    conflict.hidden = false;
    put(
      conflict,
      h("h4", {}, `! This key was ${current ? "modified" : "deleted or expired"} while you were editing it`),
      ownSaveHint(),
      h("p", {}, "Saving will show the conflict before anything is overwritten."),
    );
  }

  /** @param {KeyboardEvent} event */
  const onkeydown = (event) => event.key === "Enter" && (event.ctrlKey || event.metaKey) && !event.repeat && save(base);
  const panel = h(
    "fieldset",
    { class: "editor", onkeydown },
    hint(isBlind ? "You may not read this key." : base ? `editing revision ${count(base.revision)}` : "new key"),
    conflict,
    h(
      "div",
      { class: "row wrap" },
      h("label", {}, "Encoding ", value.encoding),
      h("span", { class: "row" }, h("label", {}, "Expiry ", expiry), seconds),
    ),
    value.area,
    value.status,
    h(
      "div",
      { class: "row wrap" },
      button("Save", () => save(base), { class: "primary" }),
      button("Format JSON", value.format),
      button("Cancel", onClose),
      h("span", { class: "quiet from-small" }, "Ctrl+Enter saves"),
    ),
  );
  return { panel, changed, unsaved, area: value.area, revision: base?.revision, lease };
}

/** Asks before a valid JSON object or array becomes invalid. @type {(old: Bytes | undefined, value: Bytes) => Promise<boolean>} */
async function confirmJson(old, value) {
  const before = (old && textOf(old)) ?? "";
  const problem = JSON_START.test(before) && !jsonProblem(before) && jsonProblem(textOf(value) ?? "");
  return (
    !problem ||
    confirmed({
      title: "Save invalid JSON?",
      text: plain(`The value is no longer valid JSON: ${problem}`),
      submit: "Save anyway",
      danger: true,
    })
  );
}

/** @param {Input} input */
function valueField({ encoding: mode, text }) {
  const encoding = h(
    "select",
    { onchange: convert },
    Object.keys(ENCODINGS).map((name) => h("option", { selected: name === mode }, name)),
  );
  const area = h("textarea", {
    rows: 14,
    spellcheck: "false",
    autocomplete: "off",
    autocapitalize: "off",
    "aria-label": "New value",
    oninput: showStatus,
  });
  const status = h("p", { class: "quiet", role: "status" });
  const bytes = () => ENCODINGS[mode].toBytes(area.value);

  function showStatus() {
    const value = bytes();
    say(
      status,
      value
        ? size(value.length) + (mode !== "base64" && value.length < CHECKED_BYTES_MAX ? jsonStatus(area.value) : "")
        : "✕ Invalid base64.",
    );
  }

  function convert() {
    const value = bytes();
    const converted = [mode, encoding.value].includes("base64")
      ? value && ENCODINGS[encoding.value].toText(value)
      : area.value;
    if (converted === null) {
      say(status, `✕ This value cannot be edited as ${encoding.value}.`);
      encoding.value = mode;
      return;
    }
    [mode, area.value] = [encoding.value, converted];
    showStatus();
  }

  function format() {
    area.value = formatJson(area.value) ?? area.value;
    showStatus();
  }

  area.value = text;
  showStatus();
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
