// The revisions of one key, each with its difference from the one before.

import { get } from "./api.js";
import { diff } from "./diff.js";
import { h, put } from "./dom.js";
import { may } from "./login.js";
import { bytesField, keyPath } from "./store.js";
import { bytesOf, count, formatJson, plain, show, size, textOf, zone } from "./text.js";
import { button, failure, hint } from "./view.js";

/** @typedef {{ revision: number, deleted: boolean, version: number, lease?: string, time?: string, time_doubtful?: boolean, user?: string, lease_ended?: boolean }} HistoryRecord */

const PAGE_RECORDS = 20;
const PAGE_LINES = 500;

const SIGNS = { same: " ", old: "−", new: "+", gap: "⋮" };
const WORDS = { same: "", old: "removed: ", new: "added: ", gap: "" };

/**
 * Returns a panel that is empty until it is opened.
 * @param {Uint8Array} key
 * @param {{ isRaw: () => boolean, current: () => number | undefined, restore: (entry: import("./store.js").Entry) => unknown }} options
 */
export function historyPanel(key, { isRaw, current, restore }) {
  const panel = h("div", { id: "past" });
  const newest = button("Show the newest revisions", () => open());
  let latest = 0;
  let hasFailed = false;

  async function open(before = 0) {
    const turn = (latest += 1);
    newest.hidden = !before;
    hasFailed = false;
    try {
      // The extra record is the base of the last difference.
      /** @type {{ records: HistoryRecord[] }} */
      const { records } = await get(`${keyPath("/history", key)}&limit=${PAGE_RECORDS + 1}${before ? `&before=${before}` : ""}`);
      if (turn !== latest) return;
      put(panel, h("h4", {}, "History"), newest, !records.length && hint("No history for this key."),
        records.slice(0, PAGE_RECORDS).map((record, at) => row(record, records[at + 1])),
        records.length > PAGE_RECORDS && button("Show older revisions", () => open(records[PAGE_RECORDS - 1].revision)));
    } catch (error) {
      if (turn !== latest) return;
      put(panel, failure(error));
      hasFailed = true;
    }
  }

  /** @type {(record: HistoryRecord, previous?: HistoryRecord) => HTMLElement} */
  function row(record, previous) {
    const { revision, version, lease } = record;
    if (record.deleted) return h("p", { class: "deleted" }, `revision ${count(revision)}, deleted`, stamp(record));
    const value = bytesField(record, "value");
    const summary = h("summary", {}, `revision ${count(revision)}, version ${count(version)}, ${size(value.length)}`, lease && ", leased", stamp(record));
    const content = () => h("div", {},
      !previous && version > 1 && hint("Earlier revisions are compacted, so this is the whole value."),
      showDiff(previous && !previous.deleted ? [bytesField(previous, "value"), value] : [value], isRaw()),
      revision !== current() && button("Restore this value", () => restore({ value, revision, lease }), { disabled: !may("writable", key) }));
    const box = h("details", {}, summary);
    box.addEventListener("toggle", () => {
      summary.nextSibling?.remove();
      if (box.open) box.append(content());
    });
    return box;
  }

  /** Follows a read of the key, unless that would remove the revisions that the user is reading. @param {boolean} hasChanged */
  function follow(hasChanged) {
    if (hasFailed) open();
    if (!latest || !hasChanged) return;
    if (newest.hidden && !panel.querySelector("[open]")) open();
    else newest.hidden = false;
  }

  return { panel, open, follow };
}

/** Formats a time with its milliseconds and its zone, so that the CLI finds the same revision by it. @param {string} time */
function localTime(time) {
  const date = new Date(time);
  return `${date.toLocaleString("sv")}.${String(date.getMilliseconds()).padStart(3, "0")} ${zone(date)}`;
}

/** Shows the local time and the author. Older revisions have neither. @param {Pick<HistoryRecord, "time" | "time_doubtful" | "user" | "lease_ended">} record */
export const stamp = ({ time, time_doubtful: isDoubtful, user, lease_ended: hasLeaseEnded }) => time && h("span", { class: "quiet" },
  " · ", h("time", { datetime: time, title: time }, localTime(time)),
  isDoubtful && h("span", { title: "The clocks have stepped or disagreed, so this time may be wrong." }, " (doubtful)"),
  user && [" by ", plain(user)], hasLeaseEnded && " (lease ended)");

/** Returns the lines of each value. Long lines are split, so that no change is far from a line's start. @type {(values: Uint8Array[], isRaw: boolean) => string[][]} */
function linesOf(values, isRaw) {
  const texts = values.map(textOf);
  if (texts.includes(null)) return values.map((value) => Array.from(value, (byte) => `${byte.toString(16).padStart(2, "0")} `).join("").match(/.{1,48}/g) ?? []);
  const formatted = texts.map(formatJson);
  // A change of whitespace alone is visible only in the stored text.
  const isFormatted = !isRaw && !formatted.includes(null) && formatted[0] !== formatted[1];
  return (isFormatted ? formatted : texts).map((text) => `${text}\n`.match(/[^\n]{0,200}\n|[^\n]{200}/gu) ?? []);
}

/** Shows the difference of two values, or all of one. @type {(values: Uint8Array[], isRaw: boolean) => HTMLElement} */
export function showDiff(values, isRaw) {
  const [after, before = []] = linesOf(values, isRaw).reverse();
  const lines = diff(before, after);
  const [added, removed] = ["new", "old"].map((wanted) => lines.filter(({ kind }) => kind === wanted).length);
  if (!added && !removed) return hint("The value did not change.");
  const view = h("pre", { class: "value diff", tabindex: 0 });
  const more = button("", extend);
  function extend() {
    for (const { kind, text } of lines.slice(view.children.length, view.children.length + PAGE_LINES)) {
      view.append(h("span", { class: kind }, h("span", { "aria-hidden": "true" }, `${SIGNS[kind]} `),
        h("span", { class: "visually-hidden" }, WORDS[kind]), text !== "\n" && show(bytesOf(text.replace("\n", ""))), "\n"));
    }
    more.hidden = view.children.length === lines.length;
    put(more, `Show more (${count(lines.length - view.children.length)} lines left)`);
  }
  extend();
  return h("div", {}, hint(`Lines: ${count(added)} added, ${count(removed)} removed`), view, more);
}
