// The table of nodes, and what can be done to them. Whatever ends or removes something is asked for
// once more.

import { ask, get, post } from "./api.js";
import { byName, cluster, member, sinceContact, vitals } from "./cluster.js";
import { confirmed, inform, menuButton, notice } from "./dialog.js";
import { $, download, each, h, put, say } from "./dom.js";
import { count, duration, micros, plain, rate, size } from "./text.js";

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

const STATES = { up: "✓ up", down: "✕ down", stopped: "■ stopped" };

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
  if (row.state === "up") return impaired(row) ? `! ${row.health}` : STATES.up;
  if (inStandby(row)) return `${STATES.stopped}\nin standby`;
  const since = sinceContact(row);
  return since === null ? STATES[row.state] : `${STATES[row.state]}\nseen ${duration(since)} ago`;
}

const NODE = (row, verb) => `/cluster/nodes/${row.id}/${verb}`;

/** The stop that ends the process, for a cluster that has members without standby. */
const EXIT = { verb: "stop", label: "Stop", danger: true,
  says: (row) => `Standby needs every member to be upgraded. ${row.name} will exit instead, and can be started only on its own host.` };

const ACTIONS = [
  { verb: "transfer", label: "Elect", when: (row) => row.state === "up" && row.voter && row.id !== cluster.state.leader,
    says: (row) => `Leadership will be transferred to ${row.name}. Writes will pause briefly.` },
  { verb: "restart", label: "Restart", process: true, when: (row) => row.state === "up",
    says: (row) => `${row.name} will shut down gracefully and restart.` },
  { verb: "standby", label: "Stop", process: true, when: (row) => row.state === "up", danger: true,
    says: (row) => `${row.name} will shut down gracefully and wait in standby.${undo(row)}` },
  { verb: "kill", label: "Kill", process: true, when: (row) => row.state === "up" || inStandby(row), danger: true,
    says: (row) => `${row.name} will terminate immediately, as if its host had crashed. No acknowledged writes will be lost.` },
  { verb: "start", label: "Start", process: true, when: (row) => row.state === "stopped",
    says: (row) => `${row.name} will start with its previous settings.` },
  { verb: "promote", label: "Promote", when: (row) => row.state === "up" && !row.voter,
    says: (row) => `${row.name} will become a voter.` },
  { verb: "demote", label: "Demote", when: (row) => row.state === "up" && row.voter && cluster.state.members.length > 1, danger: true,
    says: (row) => `${row.name} will become a non-voting learner.` },
  { verb: "remove", label: "Remove", when: () => cluster.state.members.length > 1, danger: true, typed: true,
    says: (row) => `${row.name} will be removed permanently. It can rejoin only with an empty data directory.` },
];

function undo(row) {
  if (row.id !== cluster.state.via) return "";
  return ` It serves this dashboard, so start it from another member's, or with hstore-server restart -h ${row.client_address} ${row.name} --cluster ${cluster.state.cluster.id}.`;
}

const STOPS = ["stop", "restart", "standby", "kill"];
const NO_QUORUM = " Without this node, the cluster has no quorum and cannot accept writes.";

async function act(action, row) {
  const title = `${action.label} ${row.name}?`;
  const check = STOPS.includes(action.verb) ? await get(NODE(row, "quorum")).catch(() => null) : {};
  const endsQuorum = check?.may_stop === false;
  const text = [action.says(row), endsQuorum && h("strong", { class: "bad" }, NO_QUORUM), !check && " The effect on the quorum is unknown."];
  // Only a dialog that announced the loss of the quorum may override the node's own check.
  const query = action.verb === "standby" && endsQuorum ? "?force=true" : "";
  if (!(await confirmed({ title, text, yes: action.label, danger: action.danger, typed: action.typed ? row.name : null }))) return;
  notice(`${action.label} ${row.name} …`);
  try {
    await post(NODE(row, action.verb) + query, undefined);
    notice(`${action.label} ${row.name}: done`);
  } catch (refused) {
    if (action.verb === "standby" && refused.code === "unsupported") return act(EXIT, row);
    // The node that serves this page may be gone before it has answered.
    if (action.verb === "kill" && row.id === cluster.state.via && refused.status === 0) return notice(`${action.label} ${row.name}: done`);
    notice(`${action.label} ${row.name}: ${refused.message}`, true);
  }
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

function menuItems(row) {
  // A demo owns its processes, so they are controlled from its panel.
  const may = ACTIONS.filter((action) => action.when(row) && !(action.process && cluster.demo));
  return [
    { label: "Details", run: () => showDetails(row) },
    ...may.map((action) => ({ label: action.label, danger: action.danger, run: () => act(action, member(row.id) || row) })),
  ];
}

// Buttons stay the same elements, so that one keeps the focus while the numbers beside it move.
const makeRow = (row) =>
  h("tr", {},
    h("th", { scope: "row" }, h("button", { type: "button", class: "node-name", "aria-haspopup": "dialog", onclick: () => showDetails(member(row.id) || row) })),
    COLUMNS.map((column) => h("td", { class: column.class })),
    h("td", { class: "actions" }, menuButton(`Actions for ${row.name}`, () => menuItems(member(row.id) || row))));

function updateRow(line, row) {
  line.className = impaired(row) ? "up impaired" : row.state;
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
  say($("via"), `as seen by ${via ? via.name : `node ${state.via}`}`);
  each(table.tBodies[0], byName(state.members), (row) => row.id, makeRow, updateRow);
  drawDetails();
}

/** Requests a snapshot with every acknowledged write. Without a quorum, offers this node's own data, and returns null if that is declined. */
async function requestSnapshot() {
  try {
    return await ask("/cluster/snapshot", { method: "POST" });
  } catch (refused) {
    if (!["no_quorum", "timeout"].includes(refused.code)) throw refused;
    const text = "This node cannot reach a majority, so its data may lack acknowledged writes. If the cluster still has a quorum, save from another node instead.";
    if (!(await confirmed({ title: "Save possibly stale data?", text, yes: "Save anyway", danger: true }))) return null;
    return ask("/cluster/snapshot?consistency=serializable", { method: "POST" });
  }
}

/** Saves a snapshot as a file. */
export async function snapshot() {
  try {
    const { effective } = await get("/cluster/config?consistency=serializable");
    const expectsEncryption = effective.settings["backup-recipients"].value !== "off";
    const encryption = expectsEncryption ? "It is encrypted to the keys in backup-recipients." : "It is not encrypted, because backup-recipients is off.";
    const text = `This downloads a full copy of the store. ${encryption} Use hstore-server restore to create a new cluster from the file.`;
    if (!(await confirmed({ title: "Save a snapshot?", text, yes: "Save" }))) return;
    notice("Creating snapshot…");
    const response = await requestSnapshot();
    if (!response) {
      notice("No snapshot was saved.");
      return;
    }
    const isEncrypted = response.headers.has("hstore-snapshot-encryption");
    if (expectsEncryption && !isEncrypted) {
      await response.body.cancel();
      throw new Error("backup-recipients was turned off in the meantime. Save again for an unencrypted file.");
    }
    const blob = await response.blob();
    download(blob, `${cluster.state?.cluster.name || "hstore"}-${cluster.state?.revision || 0}.snapshot${isEncrypted ? ".age" : ""}`);
    notice(`Snapshot saved: ${size(blob.size)}, ${isEncrypted ? "encrypted" : "not encrypted"}`);
  } catch (refused) {
    notice(`Snapshot failed: ${refused.message}`, true);
  }
}

export function beginNodes() {
  $("snapshot").addEventListener("click", snapshot);
}
