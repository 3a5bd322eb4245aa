// The findings and measurements of `doctor`, which the serving node runs.

import { LONG_MS, query } from "./api.js";
import { h } from "./dom.js";
import { pagedList, table } from "./list.js";
import { count, micros, plain, size } from "./text.js";
import { card, hint, view } from "./view.js";

/**
 * @typedef {{ severity: keyof typeof SEVERITIES, code: string, message: string, help: string }} Finding
 * @typedef {{ sync_us: number[], free_bytes: number, total_bytes: number }} Disk
 * @typedef {{ name: string, address: string, state: string, lag: number | null, version: string | null, round_trip_us: number | null,
 *   clock_ahead_us: number | null, open_files: number | null, open_files_max: number | null, disk: Disk | null }} Measured
 */

const SEVERITIES = { outage: "bad", problem: "warn", note: "quiet" };
const COLUMNS = ["Node", "Address", "State", "Lag", "Version", "Round trip", "Clock", "Sync", "Free space", "Open files"];

/** @param {Measured} node */
const measurements = ({ name, address, state, lag, version, round_trip_us, clock_ahead_us: ahead, disk, open_files, open_files_max }) => [
  plain(name),
  plain(address),
  state,
  lag === null ? "–" : count(lag),
  version ?? "–",
  micros(round_trip_us),
  ahead === null ? "–" : `${ahead < 0 ? "" : "+"}${(ahead / 1000).toFixed(1)} ms`,
  micros(disk?.sync_us.sort((a, b) => a - b)[disk.sync_us.length >> 1]),
  disk?.total_bytes ? `${size(disk.free_bytes)} of ${size(disk.total_bytes)}` : "–",
  open_files_max ? `${count(open_files)} of ${count(open_files_max)}` : "–",
];

export const doctor = view("doctor", "Doctor", async (signal) => {
  /** @type {{ findings: Finding[], nodes: Measured[] }} */
  const { findings, nodes } = await query("/cluster/doctor", undefined, { signal, timeoutMs: LONG_MS });
  const problems = findings.filter(({ severity }) => severity !== "note").length;
  const verdict = h("strong", { class: problems ? "bad" : "good" }, problems ? `✕ ${count(problems)} ${problems === 1 ? "problem" : "problems"} found` : "✓ No problems found");
  return [
    card("Findings", verdict, await pagedList({
      label: "findings", columns: ["Severity", "Code", "Finding", "Remedy"], items: findings,
      text: ({ severity, code, message }) => `${severity} ${code} ${message}`,
      name: ({ severity }) => h("strong", { class: SEVERITIES[severity] }, severity),
      row: async ({ code, message, help }) => [h("code", {}, code), plain(message), help.split("`").map((part, at) => part && h(at % 2 ? "code" : "span", {}, plain(part)))],
    })),
    card("Measurements", null, hint("Taken from the host of the node that serves this page."), table("measurements", COLUMNS, nodes.map(measurements))),
  ];
});
