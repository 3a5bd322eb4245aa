// The last minutes as lines, in SVG. The legend shows the newest values, and a tooltip those under the pointer.

import { cluster, fetchPast, PAST_MS } from "./cluster.js";
import { isLive } from "./connection.js";
import { $, h, put, s, say } from "./dom.js";
import { clock, count, micros, rate } from "./text.js";

const HEIGHT = 116;

/** The margins around the plot, which hold the axis labels. */
const MARGIN = { left: 50, right: 4, top: 8, bottom: 22 };

/** Candidate intervals between the labels of the time axis, and the room that a label needs. */
const TICKS_MS = [0.25, 0.5, 1, 2, 5, 10, 30, 60, 120, 360].map((minutes) => minutes * 60000);
const tickWidth = (step) => (step < 60000 ? 64 : 42);

const compact = new Intl.NumberFormat("en-US", { notation: "compact" }).format;

/** Nodes keep a row of their past every three seconds; where one is missing nothing was heard. */
const GAP_MS = 10000;

const CHARTS = [
  {
    title: "Requests per second",
    lines: [
      { name: "reads", of: (look) => look.reads, class: "one" },
      { name: "writes", of: (look) => look.writes, class: "two" },
    ],
    word: rate,
    axis: compact,
  },
  {
    title: "Request latency",
    note: "slowest node",
    lines: [
      { name: "p50", of: (look) => look.p50, class: "one" },
      { name: "p99", of: (look) => look.p99, class: "two" },
    ],
    word: micros,
  },
  {
    title: "WAL sync latency",
    note: "slowest node",
    lines: [
      { name: "p50", of: (look) => look.sync50, class: "one" },
      { name: "p99", of: (look) => look.sync99, class: "two" },
    ],
    word: micros,
  },
  {
    title: "Replication lag",
    note: "entries",
    lines: [{ name: "max lag", of: (look) => look.lag, class: "one" }],
    word: count,
    axis: compact,
    elections: true,
  },
];

const DAY_MS = 24 * 3600000;
const DAY_STEP_MS = 120000;

const made = [];

/** The samples of the last day, which are fetched only while they are shown. */
const day = { samples: [], dueAt: 0 };

const showsDay = () => $("chart-span").value === "day";
const samples = () => (showsDay() ? day.samples : cluster.past);

async function refreshDay() {
  if (!showsDay() || !isLive() || Date.now() < day.dueAt) return;
  day.dueAt = Date.now() + DAY_STEP_MS;
  day.samples = await fetchPast(cluster.state, "?span=day");
  drawCharts();
}

function make() {
  $("chart-span").addEventListener("change", drawCharts);
  for (const chart of CHARTS) {
    const svg = s("svg", { height: HEIGHT, "aria-hidden": "true" });
    const tip = h("div", { class: "tip", role: "status", "aria-live": "off", hidden: true });
    const plot = h("div", { class: "plot", tabindex: 0, role: "group", "aria-label": `${chart.title}: the arrow keys select a time` }, svg, tip);
    const keys = chart.lines.map((line) => h("span", { class: `key ${line.class}` }));
    const caption = h("figcaption", {}, chart.title, chart.note && h("span", { class: "quiet" }, ` ${chart.note}`));
    const legend = h("div", { class: "row wrap" }, keys, chart.elections && h("span", { class: "key election" }, "election"));
    $("charts").append(h("figure", { class: "chart" }, caption, plot, legend));
    // `cursor` is { x } under a pointer, { at } after a key press, and otherwise null.
    const view = { chart, plot, svg, tip, keys, cursor: null, selected: null };
    listen(view);
    made.push(view);
  }
}

function listen(view) {
  const select = (cursor) => {
    view.cursor = cursor;
    view.tip.setAttribute("aria-live", cursor?.at ? "polite" : "off");
    draw(view, Date.now());
  };
  const { plot } = view;
  for (const name of ["pointermove", "pointerdown"]) {
    plot.addEventListener(name, (event) => select({ x: event.clientX - plot.getBoundingClientRect().left }));
  }
  // A finger leaves when it is lifted, which is when the values become visible.
  plot.addEventListener("pointerleave", (event) => event.pointerType === "touch" || select(null));
  plot.addEventListener("blur", () => select(null));
  plot.addEventListener("keydown", (event) => {
    if (event.key === "Escape") return select(null);
    const last = samples().length - 1;
    const at = view.selected ? samples().findIndex((look) => look.at >= view.selected.at) : -1;
    const from = at < 0 ? last + 1 : at;
    const next = { ArrowLeft: from - 1, ArrowRight: from + 1, Home: 0, End: last }[event.key];
    if (next === undefined || last < 0) return;
    event.preventDefault();
    select({ at: samples()[Math.max(0, Math.min(last, next))].at });
  });
}

/** A round number that is not below, and whose half is a whole number. */
function above(value) {
  if (value <= 2) return 2;
  const step = 10 ** Math.floor(Math.log10(value));
  return [1, 2, 4, 6, 8, 10].map((factor) => factor * step).find((top) => top >= value);
}

/** How much of the past is shown: a minute at first, then all that is known. */
function span(end) {
  const known = samples().length ? end - samples()[0].at : 0;
  return Math.min(showsDay() ? DAY_MS : PAST_MS, Math.max(60000, Math.ceil(known / 60000) * 60000));
}

function valueAxis(chart, top, y, width) {
  return [0, top / 2, top].map((value) => [
    s("line", { class: "grid", x1: MARGIN.left, x2: width - MARGIN.right, y1: y(value), y2: y(value) }),
    s("text", { class: "value-label", x: MARGIN.left - 6, y: y(value) + 4, "text-anchor": "end" }, value ? (chart.axis || chart.word)(value) : "0"),
  ]);
}

function timeAxis(start, end, x, width) {
  const step = TICKS_MS.find((ms) => x(start + ms) - x(start) >= tickWidth(ms)) || TICKS_MS.at(-1);
  const base = HEIGHT - MARGIN.bottom;
  const ticks = [];
  for (let at = Math.ceil(start / step) * step; at <= end; at += step) {
    const label = step < 60000 ? clock(at) : clock(at).slice(0, 5);
    ticks.push(
      s("line", { class: "grid", x1: x(at), x2: x(at), y1: MARGIN.top, y2: base + 4 }),
      s("text", { class: "time-label", x: Math.min(x(at), width - label.length * 3.4), y: HEIGHT - 5, "text-anchor": "middle" }, label),
    );
  }
  return ticks;
}

function path(looks, line, x, y) {
  // A gap in what was heard is a gap in the line.
  const command = (at) => (at === 0 || looks[at].at - looks[at - 1].at > (showsDay() ? 2 * DAY_STEP_MS : GAP_MS) ? "M" : "L");
  return s("path", { class: line.class, d: looks.map((look, at) => `${command(at)}${x(look.at).toFixed(1)} ${y(line.of(look) || 0).toFixed(1)}`).join("") });
}

const electionsOf = (chart) => (chart.elections && cluster.state?.events?.filter((event) => event.kind === "elected")) || [];

const upright = (name, at) => s("line", { class: name, x1: at, x2: at, y1: MARGIN.top, y2: HEIGHT - MARGIN.bottom });

/** Marks the sample nearest to the cursor, and shows its values. */
function drawCursor(view, looks, x, y, width) {
  const { chart, cursor, tip } = view;
  const distance = (look) => Math.abs(x(look.at) - (cursor.x ?? x(cursor.at)));
  const look = cursor && looks.length ? looks.reduce((best, other) => (distance(other) < distance(best) ? other : best)) : null;
  tip.hidden = !look;
  if (look && look !== view.selected) {
    const elections = electionsOf(chart).filter((one) => Math.abs(x(one.at_ms) - x(look.at)) < 4);
    put(tip, h("time", {}, clock(look.at)),
      chart.lines.map((line) => h("div", { class: `key ${line.class}` }, `${line.name} `, h("strong", {}, chart.word(line.of(look))))),
      elections.slice(-3).map((one) => h("div", { class: "key election" }, /term \d+$/.exec(one.text)?.[0])));
  }
  view.selected = look;
  if (!look) return;
  const at = x(look.at);
  tip.style.left = `${at + 10 + tip.offsetWidth > width ? Math.max(0, at - 10 - tip.offsetWidth) : at + 10}px`;
  view.svg.append(upright("cursor", at), ...chart.lines.map((line) => s("circle", { class: line.class, cx: at, cy: y(line.of(look) || 0), r: 3.5 })));
}

function draw(view, end) {
  const { chart, plot, svg, keys } = view;
  const width = plot.clientWidth || 300;
  const start = end - span(end);
  const looks = samples().filter((look) => look.at >= start);
  const top = above(Math.max(...looks.flatMap((look) => chart.lines.map((line) => line.of(look) || 0)), 0));
  const x = (at) => MARGIN.left + ((at - start) / (end - start)) * (width - MARGIN.left - MARGIN.right);
  const y = (value) => HEIGHT - MARGIN.bottom - (value / top) * (HEIGHT - MARGIN.top - MARGIN.bottom);
  const elections = electionsOf(chart).filter((one) => one.at_ms >= start);
  put(svg, valueAxis(chart, top, y, width), timeAxis(start, end, x, width),
    elections.map((one) => upright("election", x(one.at_ms))), chart.lines.map((line) => path(looks, line, x, y)));
  drawCursor(view, looks, x, y, width);
  const newest = looks.at(-1);
  chart.lines.forEach((line, at) => say(keys[at], newest ? `${line.name} ${chart.word(line.of(newest))}` : line.name));
}

export function drawCharts() {
  if (!made.length) make();
  refreshDay();
  const end = Date.now();
  for (const one of made) draw(one, end);
}
