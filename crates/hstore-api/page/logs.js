// The logs of the nodes, as they grow.

import { get, messageOf } from "./api.js";
import { cluster } from "./cluster.js";
import { $, h, put, say } from "./dom.js";
import { unlessRoot } from "./login.js";
import { poller } from "./poll.js";
import { clock, plain } from "./text.js";

/**
 * @typedef {{ number: number, time_ms: number, level: string, target: string, text: string, node: string }} Line
 * @typedef {import("./cluster.js").Member} Member
 */

const LEVELS = ["ERROR", "WARN", "INFO", "DEBUG", "TRACE"];
const LINES_MAX = 3000;
const SHOWN_LINES_MAX = 1000;
const REQUEST_LINES = 500;

const [node, level, filter] = ["log-node", "log-level", "log-text"].map(
  (id) => /** @type {HTMLSelectElement} */ ($(id)),
);
const polling = poller($("log-warning"), update);

/** The number of each node's last line that has been read. @type {Map<number, number>} */
const positions = new Map();
/** @type {Line[]} */
let lines = [];
let isPaused = false;

/** @param {Line} line */
function matches(line) {
  const text = filter.value.toLowerCase();
  return (
    LEVELS.indexOf(line.level) <= LEVELS.indexOf(level.value) &&
    [line.text, line.target].some((part) => part.toLowerCase().includes(text))
  );
}

function draw() {
  const list = $("log");
  const isAtEnd = list.scrollHeight - list.scrollTop - list.clientHeight < 40;
  const shown = lines.filter(matches).slice(-SHOWN_LINES_MAX);
  put(
    list,
    shown.map((line) =>
      h(
        "li",
        { class: line.level.toLowerCase() },
        h("time", {}, clock(line.time_ms)),
        node.value === "all" && h("span", { class: "who" }, line.node),
        h("span", { class: "level" }, line.level),
        h("span", { class: "target" }, line.target),
        plain(line.text),
      ),
    ),
  );
  say($("log-count"), lines.length ? `${shown.length} of ${lines.length} lines${isPaused ? ", paused" : ""}` : "");
  if (isAtEnd) list.scrollTop = list.scrollHeight;
}

/** @param {Member[]} members */
function fillNodes(members) {
  const names = JSON.stringify(members.map(({ id, name }) => [id, name]));
  if (node.dataset.names === names) return;
  node.dataset.names = names;
  const chosen = node.value;
  put(
    node,
    h("option", { value: "all" }, "all nodes"),
    members.map(({ id, name }) => h("option", { value: id, selected: String(id) === chosen }, name)),
  );
}

/** Adds a node's new lines, and returns why that is impossible, if so. @type {(member: Member, signal: AbortSignal) => Promise<string>} */
async function readLog({ id, name, state }, signal) {
  if (state !== "up") return `${name} does not respond, so its log is available only on its host.`;
  const after = positions.get(id) ?? 0;
  try {
    /** @type {{ lines: Line[], last: number }} */
    const page = await get(`/cluster/nodes/${id}/logs?after=${after}&limit=${REQUEST_LINES}`, { signal });
    // A node that has restarted counts from the start.
    if (page.lines.length || page.last < after) positions.set(id, page.lines.length ? page.last : 0);
    if (!page.lines.length) return "";
    lines = [...lines, ...page.lines.map((line) => ({ ...line, node: name }))]
      .sort((a, b) => a.time_ms - b.time_ms || a.number - b.number)
      .slice(-LINES_MAX);
    draw();
    return "";
  } catch (error) {
    return `${name}: ${messageOf(error)}`;
  }
}

/** @param {AbortSignal} signal */
async function update(signal) {
  const { members } = cluster.state;
  fillNodes(members);
  if (unlessRoot()) return say($("log-gaps"), `This view ${unlessRoot()}.`);
  if (isPaused) return;
  const gaps = await Promise.all(
    members.filter(({ id }) => ["all", String(id)].includes(node.value)).map((member) => readLog(member, signal)),
  );
  signal.throwIfAborted();
  say($("log-gaps"), gaps.join(" ").trim());
}

export const logs = { open: polling.restart, close: polling.stop };

$("log-filter").addEventListener("submit", (event) => event.preventDefault());
level.addEventListener("change", draw);
filter.addEventListener("input", draw);
node.addEventListener("change", () => {
  positions.clear();
  lines = [];
  draw();
  polling.restart();
});
$("log-pause").addEventListener("click", () => {
  isPaused = !isPaused;
  $("log-pause").ariaPressed = String(isPaused);
  draw();
});
