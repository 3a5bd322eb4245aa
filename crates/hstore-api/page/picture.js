// The cluster as a picture: nodes on a ring, the leader's streams to all others, how far behind each
// is. What it shows is said in words beside it, and in the table below.

import { byName, cluster, vitals } from "./cluster.js";
import { isLost } from "./connection.js";
import { $, each, h, s, say } from "./dom.js";
import { count, micros } from "./text.js";

/** The approximate width of a character in a name. */
const CHAR_WIDTH = 7.5;

let svg;

/** The state that is drawn: the demo's if there is one, else the serving node's. */
const scene = () => cluster.demo || (isLost() ? unknown(cluster.state) : cluster.state);

const unknown = ({ members }) => ({ isUnknown: true, members: members.map((row) => ({ ...row, state: "unknown" })) });

/** Positions in CSS pixels, so that labels have the same size in every window. */
function places(rows, width, height) {
  const many = rows.length > (width < 480 ? 5 : 8);
  const radius = !many ? 22 : Math.max(5, Math.min(14, (Math.min(width, height) - 70) / rows.length * 1.3));
  const longest = Math.max(...rows.map((row) => short(row.name).length)) * CHAR_WIDTH;
  const side = many ? radius + 10 + Math.min(longest, width / 6) : 60;
  const margin = radius + (many ? 22 : 38);
  const angles = rows.map((_row, at) => (at / rows.length) * 2 * Math.PI - Math.PI / 2);
  // With an odd number of nodes, none is at the bottom of the ring.
  const lowest = Math.max(...angles.map(Math.sin));
  const ry = (height - 2 * margin) / (1 + lowest || 1);
  const rx = Math.min(width / 2 - side, ry * (many ? 2.4 : rows.length > 3 ? 2.6 : 1.5));
  return new Map(rows.map((row, at) => {
    // Each name stands outside of the ring, away from the links.
    const out = { x: Math.cos(angles[at]), y: Math.sin(angles[at]) };
    const y = rows.length === 1 ? height / 2 + 16 : margin + ry * (1 + out.y);
    return [row.id, { x: width / 2 + rx * out.x, y, radius, many, out }];
  }));
}

/** Where a node's name goes, relative to its center. */
function label({ radius, many, out }) {
  if (!many) return { x: 0, y: out.y < -0.1 ? -radius - 25 : radius + 19, anchor: "middle" };
  const anchor = Math.abs(out.x) < 0.5 ? "middle" : out.x > 0 ? "start" : "end";
  if (anchor === "middle") return { x: 0, y: out.y < 0 ? -radius - 7 : radius + 15, anchor };
  return { x: out.x * (radius + 7), y: out.y * (radius + 9) + 4, anchor };
}

/** The IDs of the nodes whose names fit without overlapping. The leader and failed nodes come first, and learners last. */
function named(rows, at) {
  const ordinary = (row) => ["follower", "learner"].indexOf(kind(row));
  const boxes = [];
  for (const row of [...rows].sort((a, b) => ordinary(a) - ordinary(b))) {
    const place = at.get(row.id);
    const { x, y, anchor } = label(place);
    const width = short(row.name).length * CHAR_WIDTH;
    const box = { id: row.id, left: place.x + x - width * { start: 0, middle: 0.5, end: 1 }[anchor], y: place.y + y, width };
    if (!boxes.some((other) => Math.abs(other.y - box.y) < 11 && box.left < other.left + other.width + 3 && other.left < box.left + width + 3)) boxes.push(box);
  }
  return new Set(boxes.map((box) => box.id));
}

const short = (name) => (name.length > 14 ? `${name.slice(0, 13)}…` : name);

/** What stands in a node: a sign, so that no colour is needed to know what it is. */
function sign(row) {
  if (row.state === "unknown") return "…";
  if (row.state === "paused") return "‖";
  if (row.state !== "up") return "✕";
  if (row.id === scene().leader) return "★";
  if (row.role === "candidate") return "?";
  if (!row.voter) return "◌";
  return "●";
}

function kind(row) {
  if (row.state === "paused" || row.state === "unknown") return row.state;
  if (row.state !== "up") return "down";
  if (row.id === scene().leader) return "leader";
  if (row.role === "candidate") return "candidate";
  return row.voter ? "follower" : "learner";
}

function note(row) {
  if (row.state === "stopped") return row.health === "standby" ? "in standby" : "not running";
  if (row.state !== "up") return row.state;
  if (row.fault) return row.fault;
  if (row.health === "no quorum") return row.health;
  if (row.lag > 0) return `${count(row.lag)} behind`;
  return row.id === scene().leader ? `leader, term ${row.term}` : `${row.role}, term ${row.term}`;
}

function makeNode() {
  return s(
    "g",
    {},
    s("circle", { class: "halo" }),
    s("circle", { class: "body" }),
    s("text", { class: "sign", "text-anchor": "middle", "dominant-baseline": "central" }),
    s("text", { class: "name", "text-anchor": "middle" }),
    s("text", { class: "note", "text-anchor": "middle" }),
    s("title"),
  );
}

function updateNode(group, row, place, hasName) {
  const { x, y, radius, many } = place;
  group.setAttribute("class", `node ${kind(row)}${row.fault ? " faulty" : ""}`);
  group.setAttribute("transform", `translate(${x.toFixed(1)} ${y.toFixed(1)})`);
  const [halo, body, mark, name, text, title] = group.children;
  halo.setAttribute("r", radius + (many ? 3 : 5));
  body.setAttribute("r", radius);
  mark.setAttribute("font-size", radius);
  say(mark, sign(row));
  const at = label(place);
  name.setAttribute("x", at.x.toFixed(1));
  name.setAttribute("y", at.y.toFixed(1));
  name.setAttribute("text-anchor", at.anchor);
  name.setAttribute("font-size", many ? 11 : 14);
  say(name, hasName ? short(row.name) : "");
  text.setAttribute("y", at.y + 15);
  say(text, many ? "" : note(row));
  say(title, `${row.name}: ${note(row)}`);
}

const makeLink = () => s("g", {}, s("line", { class: "wire" }), s("line", { class: "flow" }), s("text", { class: "note", "text-anchor": "middle" }));

/** The leader's link to each other node, and the links that a demo has cut or slowed. */
function links(state, leader, many) {
  const rows = cluster.state?.members || [];
  const own = rows.find((row) => row.name === leader?.name);
  const trips = (own && vitals(own)?.peers) || [];
  const found = new Map();
  const keyOf = (from, to) => `${Math.min(from, to)}-${Math.max(from, to)}`;
  for (const row of leader ? state.members.filter((other) => other !== leader) : []) {
    const trip = trips.find(({ node }) => node === rows.find((other) => other.name === row.name)?.id);
    const look = row.state !== "up" ? "cut" : row.lag > 0 ? "late" : "live";
    found.set(keyOf(leader.id, row.id), { from: leader.id, to: row.id, look, text: look === "cut" || !trip ? "" : micros(trip.mean_us) });
  }
  for (const { from, to, mode } of state.links || []) {
    const key = keyOf(from, to);
    // The links of a partition in a large cluster would hide everything else.
    if ((many && !found.has(key)) || found.get(key)?.text === "cut") continue;
    found.set(key, { from, to, ...found.get(key), look: mode === "cut" ? "cut" : "late", text: mode });
  }
  return [...found].map(([key, link]) => ({ key, ...link }));
}

function updateLink(group, link, from, to) {
  group.setAttribute("class", `link ${link.look}`);
  for (const line of [group.children[0], group.children[1]]) {
    line.setAttribute("x1", from.x.toFixed(1));
    line.setAttribute("y1", from.y.toFixed(1));
    line.setAttribute("x2", to.x.toFixed(1));
    line.setAttribute("y2", to.y.toFixed(1));
  }
  const text = group.children[2];
  text.setAttribute("x", (from.x + (to.x - from.x) * 0.55).toFixed(1));
  text.setAttribute("y", (from.y + (to.y - from.y) * 0.55 + 4).toFixed(1));
  say(text, to.many ? "" : link.text);
}

function words(state) {
  if (state.isUnknown) return "unknown without the connection";
  const up = state.members.filter((row) => row.state === "up").length;
  const leader = state.members.find((row) => row.id === state.leader && row.state === "up");
  const lead = leader ? `${leader.name} is leader in term ${state.term}` : "no leader";
  const late = state.members.filter((row) => row.state === "up" && row.lag > 0);
  const behind = late.length ? `, ${late.length} lagging by up to ${count(Math.max(...late.map((row) => row.lag)))} entries` : "";
  return `${up} of ${state.members.length} nodes up, ${lead}${behind}`;
}

const LEGEND = ["★ leader", "● follower", "◌ learner", "? candidate", "✕ unreachable"];

export function drawPicture() {
  const state = scene();
  if (!state) return;
  if (!svg) {
    svg = s("svg", { role: "img", "aria-labelledby": "picture-text" }, s("g"), s("g"));
    $("picture").append(svg, h("p", { class: "legend quiet" }, LEGEND.map((text) => h("span", {}, text))));
  }
  const rows = byName(state.members);
  svg.classList.toggle("crowded", rows.length > 5);
  const { width, height } = svg.getBoundingClientRect();
  const at = places(rows, width, height);
  const names = named(rows, at);
  const leader = rows.find((row) => row.id === state.leader && row.state === "up");
  each(svg.children[0], links(state, leader, at.get(rows[0]?.id)?.many), (link) => link.key, makeLink, (group, link) =>
    updateLink(group, link, at.get(link.from), at.get(link.to)));
  each(svg.children[1], rows, (row) => row.id, makeNode, (group, row) => updateNode(group, row, at.get(row.id), names.has(row.id)));
  const moved = cluster.past[cluster.past.length - 1]?.writes > 0;
  svg.classList.toggle("busy", Boolean(moved));
  say($("picture-text"), words(state));
}
