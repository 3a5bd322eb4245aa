// Changes to many keys. The node previews and runs them, and the page shows their progress and undo.
//
// Invariant: the undo of a plan is stored before the plan is confirmed, and needs nothing from its node.

import { ask, get, hasCode, LONG_MS, messageOf, query } from "./api.js";
import { cluster } from "./cluster.js";
import { isLost } from "./connection.js";
import { prompt } from "./dialog.js";
import { $, each, h, put } from "./dom.js";
import { notice, progress } from "./notice.js";
import { poller, refreshAll } from "./poll.js";
import { decode, showEncoded } from "./ranges.js";
import { count, inPath, keyCount, plain } from "./text.js";
import { button, failure, hint, redraw } from "./view.js";
import { describe, UnknownOutcome, write } from "./write.js";

/**
 * `Operation` and `Plan` are the JSON of `/plans`. The page adds the state `unknown`, and `undoes`, the ID of another plan.
 * @typedef {{ kind: keyof typeof VERBS, keys: string[], prefix: boolean, to?: number, until?: number, except?: number[][], reverse?: number, fingerprint?: number }} Operation
 * @typedef {{ created: number, updated: number, deleted: number, skipped: number }} Counts
 * @typedef {{ id: string, operation: Operation, state: string, planned: Counts, written: Counts, keys: { key_base64: string, action: string }[],
 *   skips: { reason: string, count: number, first_key_base64: string }[], notes: string[], error: { detail: string } | null,
 *   undo: { operation: Operation, command: string } | null, undoes?: string }} Plan
 * @typedef {{ file?: File, signal?: AbortSignal, undoes?: string, onDone?: () => unknown }} Options
 */

/** The start of the address at which another member's dashboard previews an undo. */
export const UNDO_LINK = "undo=";

const STORED = "hstore-plans";
const STORED_MAX = 16;
const RUNNING_PAUSE_MS = 200;

const VERBS = { copy: "Copy", move: "Rename", delete: "Delete", import: "Import", sync: "Import", revert: "Restore" };

/** @type {[keyof Counts, string][]} */
const ACTIONS = [
  ["created", "create"],
  ["updated", "overwrite"],
  ["deleted", "delete"],
  ["skipped", "skip"],
];

/** @type {Map<string, (() => unknown) | undefined>} */
const onDone = new Map();

const polling = poller($("plans-warning"), update);

/** The plans of this tab, oldest first. The login clears them when the user changes. @type {() => Plan[]} */
const stored = () => JSON.parse(sessionStorage.getItem(STORED) ?? "[]");

/** @param {Plan[]} plans */
function store(plans) {
  sessionStorage.setItem(STORED, JSON.stringify(plans.slice(-STORED_MAX).map((plan) => ({ ...plan, keys: [] }))));
  drawPlans();
}

/** @param {string} id */
const forget = (id) => store(stored().filter((plan) => plan.id !== id));

/** Stops a running plan, or drops any other. @param {string} id */
const drop = (id) => ask(`/plans/${id}`, { method: "DELETE" }).catch(() => {});

/** @param {Plan} plan */
const hasEnded = ({ state }) => state === "done" || state === "stopped";

/** @param {Counts} counts */
const changes = ({ created, updated, deleted }) => created + updated + deleted;

/** @type {(counts: Counts, isPast: boolean) => string} */
const summary = (counts, isPast) =>
  ACTIONS.filter(([name]) => counts[name])
    .map(([name, verb]) => `${keyCount(counts[name])} ${isPast ? name : `to ${verb}`}`)
    .join(", ") || "no changes";

/** @param {Pick<Plan, "operation" | "undoes">} plan */
function titleOf({ operation: { kind, keys, prefix, reverse }, undoes }) {
  const names = keys.map((key) => (key ? showEncoded(key).textContent + (prefix ? "…" : "") : "all keys"));
  if (kind === "revert")
    return `${undoes ? "Undo the changes to" : "Restore"} ${names.slice(0, 2).join(" and ")}${names.length > 2 ? " and more" : ""}`;
  const title =
    VERBS[kind] === "Import"
      ? `Import a file${keys[0] ? ` into ${names}` : ""}`
      : `${VERBS[kind]} ${names.join(" to ")}`;
  return reverse ? `Undo: ${title}` : title;
}

/** @param {Plan} plan */
const skipLines = ({ skips }) =>
  skips.map((skip) =>
    h(
      "p",
      {},
      `${keyCount(skip.count)} skipped: ${skip.reason} (`,
      showEncoded(skip.first_key_base64),
      skip.count > 1 ? ", …)" : ")",
    ),
  );

/** @type {(operation: Operation, options: Options) => Promise<Plan>} */
async function preview(operation, { file, signal }) {
  const line = progress("Comparing the keys…");
  const options = { signal, timeoutMs: LONG_MS };
  const { kind, keys, reverse, fingerprint } = operation;
  const path = `/plans/import?prefix=${inPath(decode(keys[0]))}&sync=${kind === "sync"}${reverse ? `&reverse=${reverse}&fingerprint=${fingerprint}` : ""}`;
  return (file ? get(path, { ...options, method: "POST", body: file }) : query("/plans", operation, options)).finally(
    line.end,
  );
}

/**
 * Previews an operation, and starts it if the user confirms. Returns whether they have.
 * @type {(operation: Operation, options?: Options) => Promise<boolean>}
 */
export async function runPlan(operation, options = {}) {
  const plan = { ...(await preview(operation, options)), undoes: options.undoes };
  const { planned, keys } = plan;
  const total = changes(planned) + planned.skipped;
  const isDelete = operation.kind === "delete" && !operation.reverse;
  if (!changes(planned)) {
    drop(plan.id);
    throw new Error(["No key would change.", ...skipLines(plan).map((line) => `${line.textContent}.`)].join(" "));
  }
  const rows = keys.map(({ key_base64, action }) =>
    h("li", {}, h("span", { class: "quiet" }, `${action} `), showEncoded(key_base64)),
  );
  const text = [
    h("p", {}, h("strong", {}, summary(planned, false))),
    h(
      "ul",
      { class: "preview", tabindex: 0, "aria-label": "Keys to change" },
      rows,
      total > rows.length && h("li", { class: "quiet" }, `and ${count(total - rows.length)} more`),
    ),
    skipLines(plan),
    isDelete
      ? "This also releases any lock among the keys. You can undo it until the history is compacted, except for locks and keys whose lease has ended or is not yours to use."
      : "The node carries this out, even if you close the tab. You can undo it until the history is compacted.",
  ];
  const question = {
    title: `${titleOf(plan)}?`,
    text,
    submit: plan.undoes ? "Undo" : VERBS[operation.kind],
    danger: planned.updated > 0 || (planned.deleted > 0 && operation.kind !== "move"),
    typed: isDelete && total > rows.length ? String(total) : null,
  };
  let isSent = false;
  await prompt(question, async () => {
    isSent = true;
    onDone.set(plan.id, options.onDone);
    store([...stored().filter(({ id }) => id !== plan.id), plan]);
    await write("Starting", `/plans/${plan.id}/apply`).catch((error) => {
      // The banner shows what the node knows, and offers the undo.
      if (error instanceof UnknownOutcome) return notice(error.message, true);
      isSent = false;
      forget(plan.id);
      throw error;
    });
  });
  if (!isSent) drop(plan.id);
  return isSent;
}

/** @type {(operation: Operation, undoes: string) => Promise<unknown>} */
function undo(operation, undoes) {
  if (VERBS[operation.kind] !== "Import")
    return runPlan(operation, { undoes }).catch((error) => notice(`Not undone: ${messageOf(error)}`, true));
  const fields = [{ name: "file", label: "File", type: "file", required: true }];
  const text = "The import did not report its end. Choose its file again, so that only its keys are restored.";
  return prompt({ title: "Undo the import", text, submit: "Preview", fields }, ({ file }, _isOther, signal) =>
    runPlan(operation, { file, signal, undoes }),
  );
}

/** @param {AbortSignal} signal */
async function update(signal) {
  /** @type {{ plans: Plan[] }} */
  const { plans } = await get("/plans", { signal });
  const known = stored();
  /** @type {(plan: Plan) => Plan} */
  const current = (plan) => {
    const listed = plans.find(({ id }) => id === plan.id);
    // A plan that is being confirmed is not listed yet.
    const isSettled = hasEnded(plan) || (plan.state === "previewed" && onDone.has(plan.id) && $("progress").firstChild);
    return listed ? { ...listed, undoes: plan.undoes } : isSettled ? plan : { ...plan, state: "unknown" };
  };
  const next = [...plans.filter((plan) => !known.some(({ id }) => id === plan.id)), ...known.map(current)];
  const finished = next.filter((plan) => hasEnded(plan) && known.some((old) => old.id === plan.id && !hasEnded(old)));
  // After a skip, the undo may be needed again.
  const undone = finished.flatMap(
    ({ state, written, undoes }) => (state === "done" && !written.skipped && undoes) || [],
  );
  store(next.filter(({ id }) => !undone.includes(id)));
  await Promise.all(undone.map(drop));
  for (const { id, state } of finished) if (state === "done") onDone.get(id)?.();
  if (finished.length) refreshAll();
  return next.some(({ state }) => state === "running") ? RUNNING_PAUSE_MS : undefined;
}

/** @param {Plan} plan */
async function dismiss({ id, state }) {
  const isRunning = state === "running";
  try {
    await write(isRunning ? "Stopping" : "Dismissing", `/plans/${id}`, { method: "DELETE", isRepeatable: false });
  } catch (error) {
    if (isRunning || !(isLost() || hasCode(error, "no_such_path"))) return notice(describe("Not done", error), true);
  }
  if (!isRunning) forget(id);
}

/** Returns links to the undo on the dashboards of the other members. @param {Operation} operation */
function undoLinks(operation) {
  const {
    cluster: { id },
    members,
    via,
  } = cluster.state;
  const hash = `#keys/${UNDO_LINK}${encodeURIComponent(JSON.stringify({ cluster: id, operation }))}`;
  const others = cluster.isDemo ? [] : members.filter((row) => row.id !== via);
  const links = others.map(({ name, client_address }) => [
    " ",
    h("a", { href: `//${client_address.split("//").at(-1)}/${hash}` }, plain(name)),
  ]);
  return links.length > 0 && h("p", {}, "To undo it without this node, open the dashboard of another member:", links);
}

/** @param {Plan} plan */
function progressLine(plan) {
  const written = summary(plan.written, true);
  if (hasEnded(plan)) return h("p", {}, h("strong", {}, plan.state === "done" ? "Done: " : "Stopped: "), written);
  if (plan.state === "unknown")
    return h(
      "p",
      { class: "warn" },
      "The node does not know this change, for example because it has restarted. It may be done in full, in part or not at all.",
    );
  if (isLost()) return h("p", { class: "warn" }, `It is unknown how far this has come. Last reported: ${written}.`);
  return h(
    "p",
    {},
    h("progress", { value: changes(plan.written), max: changes(plan.planned) }),
    plan.state === "running" ? ` Running: ${written}` : " Starting…",
  );
}

/** @param {Plan} plan */
function banner(plan) {
  const { id, state, notes, error } = plan;
  // The banner of the plan that this one undoes stays until it is done.
  const offer = plan.undoes && state !== "done" ? null : plan.undo;
  const isRunning = state === "running" || state === "previewed";
  const buttons = [
    offer &&
      !isRunning &&
      button(plan.undoes ? "Redo" : "Undo", () => undo(offer.operation, id), { disabled: isLost() }),
    state !== "previewed" && button(isRunning ? "Stop" : "Dismiss", () => dismiss(plan)),
  ];
  return [
    h(
      "div",
      { class: "row wrap" },
      h("h3", { class: "push" }, plain(titleOf(plan))),
      h("span", { class: "row" }, buttons),
    ),
    h(
      "div",
      { role: "status" },
      progressLine(plan),
      error && failure(error.detail),
      skipLines(plan),
      notes.map((note) => h("p", { class: "warn" }, plain(note))),
    ),
    offer && isLost() && undoLinks(offer.operation),
    offer &&
      (!isRunning || isLost()) &&
      hint(
        offer.operation.reverse
          ? "This command also undoes it, with any later change to these keys: "
          : "To undo this later: ",
        h("code", {}, plain(offer.command)),
      ),
  ];
}

/** @type {WeakMap<Element, string>} */
const drawn = new WeakMap();

export function drawPlans() {
  each(
    $("plans"),
    stored().reverse(),
    (/** @type {Plan} */ { id }) => id,
    () => h("div", { class: "card undo", tabindex: -1 }),
    (/** @type {HTMLElement} */ element, /** @type {Plan} */ plan) => {
      const state = JSON.stringify([plan, isLost()]);
      if (drawn.get(element) !== state) redraw(element, banner(plan));
      drawn.set(element, state);
    },
  );
}

/** @param {string} rest The address after the name of the view. */
export async function openPlans(rest) {
  drawPlans();
  polling.restart();
  if (!rest.startsWith(UNDO_LINK)) return;
  history.replaceState(history.state, "", "#keys");
  try {
    const link = JSON.parse(decodeURIComponent(rest.slice(UNDO_LINK.length)));
    if (link.cluster !== cluster.state.cluster.id) throw new Error("the link is for another cluster");
    if (link.operation.kind !== "revert" && !link.operation.reverse) throw new Error("the link has no undo");
    await undo(link.operation, "0");
  } catch (error) {
    notice(`Not undone: ${messageOf(error)}`, true);
  }
}

export function closePlans() {
  polling.stop();
  put($("plans"));
}
