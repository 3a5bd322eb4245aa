// The table of nodes.

import { nodeActions, saveSnapshot } from "./actions.js";
import { byName, cluster, member, sinceContact, vitals } from "./cluster.js";
import { connection, isLost } from "./connection.js";
import { inform } from "./dialog.js";
import { $, each, h, put, say } from "./dom.js";
import { caller } from "./login.js";
import { menuButton } from "./menu.js";
import { clock, count, duration, micros, plain, rate, size } from "./text.js";

/** Narrow windows hide the columns of a class; the details of a node show them all. */
const COLUMNS = [
  { name: "State", of: condition, class: "state" },
  { name: "Role", of: role },
  { name: "Address", of: (row) => row.client_address, class: "address from-medium" },
  { name: "Lag", of: (row) => (row.lag === null ? "–" : count(row.lag)), class: "number from-small" },
  { name: "Requests/s", of: vital((told) => rate(told.requests_per_second)), class: "number from-small" },
  { name: "Latency p50 / p99", of: vital((told) => pair(told.requests)), class: "number from-medium" },
  { name: "WAL sync p50 / p99", of: vital((told) => pair(told.log_sync)), class: "number from-wide" },
  { name: "Store / quota", of: vital(store), class: "number from-large" },
  { name: "Memory", of: vital((told) => size(told.resident_bytes)), class: "number from-large" },
  { name: "CPU", of: vital((told) => `${(told.cpu_thousandths / 10).toFixed(0)}%`), class: "number from-large" },
  { name: "Uptime", of: (row) => (row.state === "up" ? duration(row.uptime_ms) : "–"), class: "number from-wide" },
];

const DETAILS = [
  ...COLUMNS,
  { name: "Problem", of: (row) => row.problem || "none" },
  { name: "Peer address", of: (row) => row.peer_address },
  { name: "ID", of: (row) => String(row.id) },
  { name: "Version", of: (row) => row.version ?? "–" },
  { name: "Open files", of: vital((told) => (told.open_files_max ? `${count(told.open_files)} of ${count(told.open_files_max)}` : "–")) },
  { name: "Watches", of: vital((told) => `${count(told.watches)}${told.watch_waiting_bytes ? `, ${size(told.watch_waiting_bytes)} queued` : ""}`) },
  { name: "Leases", of: vital((told) => count(told.leases)) },
  { name: "Cache hit rate", of: vital(cache) },
  { name: "Snapshot index", of: vital((told) => count(told.snapshot_index)) },
  { name: "Compacted revision", of: vital((told) => count(told.compacted_revision)) },
  { name: "Requests by RPC", of: vital((told) => calls(told) || "–") },
];

/** The open details: { id, list }. */
let details = null;

function vital(format) {
  return (row) => (vitals(row) ? format(vitals(row)) : "–");
}

const pair = (timing) => (timing?.count ? `${micros(timing.p50_us)} / ${micros(timing.p99_us)}` : "–");

function cache(told) {
  const all = told.cache_hits + told.cache_misses;
  return all ? `${((100 * told.cache_hits) / all).toFixed(0)}%` : "–";
}

function store(told) {
  const kept = size(told.room_bytes);
  return told.quota_bytes ? `${kept} / ${size(told.quota_bytes)}` : kept;
}

const STATES = { up: "✓ up", down: "✕ down", stopped: "■ not running" };

/** Whether a member responds but cannot serve clients. */
const impaired = (row) => row.state === "up" && row.health !== "ok";

const inStandby = (row) => row.health === "standby";

function role(row) {
  if (row.state !== "up") return row.voter ? "voter" : "learner";
  return row.id === cluster.state.leader ? "★ leader" : row.role;
}

function calls(told) {
  return told.calls
    .map((call) => `${call.call.split("/")[1]}: ${rate(call.per_second)}/s${call.timing?.count ? `, ${pair(call.timing)}` : ""}${call.failed_per_second ? `, ${rate(call.failed_per_second)}/s failed` : ""}`)
    .join("\n");
}

function condition(row) {
  if (isLost()) return "? unknown";
  if (row.state === "up") return impaired(row) ? `! ${row.health}` : STATES.up;
  if (inStandby(row)) return "■ stopped\nin standby";
  const since = sinceContact(row);
  return since === null ? STATES[row.state] : `${STATES[row.state]}\nseen ${duration(since)} ago`;
}

function drawDetails() {
  const row = details && member(details.id);
  if (!row) return;
  each(details.list, DETAILS, (field) => field.name, (field) => h("div", {}, h("dt", {}, field.name), h("dd")), (line, field) => {
    const value = plain(field.of(row));
    if (line.lastChild.textContent !== value.textContent) put(line.lastChild, value);
  });
}

async function showDetails(row) {
  details = { id: row.id, list: h("dl", { class: "details" }) };
  drawDetails();
  await inform(plain(row.name), details.list);
  details = null;
}

const menuItems = (row) => [{ label: "Details", run: () => showDetails(row) }, ...nodeActions(row)];

// Buttons stay the same elements, so that one keeps the focus while the numbers beside it move.
const makeRow = (row) =>
  h("tr", {},
    h("th", { scope: "row" }, h("button", { type: "button", class: "node-name", "aria-haspopup": "dialog", onclick: () => showDetails(member(row.id) || row) })),
    COLUMNS.map((column) => h("td", { class: column.class })),
    h("td", { class: "actions" }, menuButton(`Actions for ${row.name}`, () => menuItems(member(row.id) || row))));

function updateRow(line, row) {
  line.className = isLost() ? "unknown" : impaired(row) ? "up impaired" : row.state;
  line.title = row.problem || "";
  const name = line.firstChild.firstChild;
  if (name.title !== row.name) {
    name.title = row.name;
    put(name, plain(row.name));
    line.lastChild.firstChild.setAttribute("aria-label", `Actions for ${row.name}`);
  }
  COLUMNS.forEach((column, at) => say(line.children[at + 1], column.of(row)));
}

export function drawNodes() {
  const state = cluster.state;
  if (!state) return;
  const table = $("nodes");
  if (!table.tHead.firstChild) {
    table.tHead.append(h("tr", {},
      h("th", { scope: "col" }, "Name"),
      COLUMNS.map((column) => h("th", { scope: "col", class: column.class }, column.name)),
      h("th", { scope: "col", class: "actions" }, h("span", { class: "visually-hidden" }, "Actions"))));
  }
  const via = state.members.find((row) => row.id === state.via);
  say($("via"), `as seen by ${via ? via.name : `node ${state.via}`}${isLost() ? ` at ${clock(connection.heardAt)}` : ""}`);
  $("snapshot").disabled = !caller.may_back_up;
  $("snapshot").title = caller.may_back_up ? "" : "Requires the root or hstore:backup role";
  each(table.tBodies[0], byName(state.members), (row) => row.id, makeRow, updateRow);
  drawDetails();
}

$("snapshot").addEventListener("click", saveSnapshot);
