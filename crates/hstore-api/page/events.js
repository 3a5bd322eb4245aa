// The cluster's events, as the serving node has recorded them.

import { $, each, h } from "./dom.js";
import { clock, plain } from "./text.js";

/** @typedef {{ at_ms: number, kind: string, text: string }} ClusterEvent */

/** @type {Record<string, string[] | undefined>} */
const MARKS = {
  started: ["↑", "up"], restarted: ["↻", "up"], up: ["↑", "up"], quorum_restored: ["↑", "up"], alarm_cleared: ["✓", "up"],
  down: ["✕", "down"], quorum_lost: ["✕", "down"], alarm_raised: ["!", "down"], elected: ["★", "leader"], joined: ["+"], left: ["−"],
};

/** @param {number} ms */
const date = (ms) => new Date(ms).toLocaleDateString("en-GB", { day: "numeric", month: "short" });

/** @param {ClusterEvent} event */
function line({ at_ms, kind, text }) {
  const [mark, style] = MARKS[kind] ?? ["◇"];
  return h("li", { class: style },
    h("time", {}, date(at_ms) !== date(Date.now()) && h("div", {}, date(at_ms)), clock(at_ms)),
    h("span", { class: "mark", "aria-hidden": "true" }, mark), plain(text));
}

/** @param {ClusterEvent[]} events Oldest first. */
export function drawEvents(events = []) {
  const today = date(Date.now());
  // An unchanged event keeps its element, so that a screen reader announces it once.
  const keyOf = (/** @type {ClusterEvent} */ event) => `${today} ${event.at_ms} ${event.text}`;
  each($("happenings"), [...new Map(events.map((event) => [keyOf(event), event])).values()].reverse(), keyOf, line, () => {});
}
