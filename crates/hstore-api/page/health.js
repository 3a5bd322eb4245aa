// The header, the title, and the banner that says when the page is out of date.
//
// Invariant: the cluster's health is shown only while the connection is live.

import { get } from "./api.js";
import { cluster, nameOf } from "./cluster.js";
import { connection, isLive, isLost } from "./connection.js";
import { $, h, put, say } from "./dom.js";
import { login } from "./login.js";
import { clock, count, duration, plain, zone } from "./text.js";

/** @type {Record<string, string>} */
const MARKS = { healthy: "✓", degraded: "!", electing: "…", no_quorum: "✕", lost: "✕", unknown: "?" };

/** An older backup is highlighted, as in `doctor`. */
export const BACKUP_AGE_MS_MAX = 10_000;

/**
 * The last response of `/cluster/backup`, with its time, the settings version and when that was first seen.
 * @type {import("./backups.js").Status & { at: number, settings: number, since: number } | null}
 */
let backup = null;
let backupDueAt = 0;

/** In a demo, the leader of a later term than that of the state, which then comes from a node that was cut off. */
function newerLeader() {
  const { demo, state } = cluster;
  return demo && demo.term > state.term ? demo.members.find((row) => row.id === demo.leader) : null;
}

/** @returns {{ level: string, sentence: string }} */
function summary() {
  const since = connection.heardAt ? ` since ${clock(connection.heardAt)}` : "";
  if (login.state === "signed out") return { level: "unknown", sentence: "not signed in" };
  if (isLost()) return { level: "lost", sentence: `disconnected${since}` };
  if (!isLive()) return { level: "unknown", sentence: since ? `not updated${since}` : "connecting" };
  if (newerLeader()) return { level: "electing", sentence: `connecting to the new leader ${newerLeader()?.name}` };
  return cluster.state.health;
}

/** @type {(name: string, ...value: unknown[]) => HTMLElement} */
const fact = (name, ...value) => h("div", {}, h("dt", {}, name), h("dd", {}, value));

/** @type {(kind: string, text: unknown) => HTMLElement} */
const marked = (kind, text) => h("span", { class: kind }, text);

/** Fetches the state of continuous backup if it is due. The header is drawn every second. */
async function refreshBackup() {
  if (!isLive() || Date.now() < backupDueAt) return;
  const { settings } = cluster.state;
  const since = backup && backup.settings === settings ? backup.since : Date.now();
  // A backup is reported a few seconds after the setting that starts it.
  if (backup?.target === null && backup.at > since + 5000) return;
  backupDueAt = Infinity;
  const status = await get("/cluster/backup").catch(() => null);
  // After a failure, the last known age keeps growing.
  if (status) backup = { ...status, at: Date.now(), settings, since };
  backupDueAt = Date.now() + 500;
  drawHealth();
}

function backupFacts() {
  if (!backup) return [];
  if (backup.target === null) return [fact("Backup", "off")];
  const age = backup.age_ms + Math.max(0, connection.heardAt - backup.at);
  const text = backup.restorable ? `${duration(age)} old` : `incomplete for ${duration(age)}`;
  /** @type {(name: string, kind: string, detail: string | null) => unknown} */
  const problem = (name, kind, detail) => detail && fact(name, marked(kind, plain(detail)));
  return [
    fact("Backup", age > BACKUP_AGE_MS_MAX ? marked("bad", text) : text),
    problem("Backup error", "bad", backup.error),
    problem("Backup warning", "warn", backup.warnings.join("; ")),
    problem("Backup gap", "warn", backup.gap),
  ];
}

function leader() {
  const { members, leader: id } = cluster.state;
  if (isLost()) return "unknown";
  if (newerLeader()) return newerLeader()?.name;
  return members.some((row) => row.id === id && row.state === "up") ? plain(nameOf(id)) : "none";
}

function drawFacts() {
  const { state } = cluster;
  const gap = Math.max(0, state.commit - state.applied);
  const alarms = state.alarms.map((alarm) => `${alarm.kind} (node ${alarm.node})`);
  put($("cluster-name"), plain(state.cluster.name));
  put(
    $("facts"),
    fact("Leader", leader()),
    fact("Term", count(newerLeader() ? cluster.demo?.term : state.term)),
    fact("Revision", count(state.revision)),
    fact("Applied index", count(state.applied), gap > 0 && marked("warn", ` ${count(gap)} behind`)),
    fact("Version", state.versions.join(", ") || "–", state.versions.length > 1 && marked("warn", " mixed")),
    fact("Cluster ID", h("code", {}, state.cluster.id)),
    fact("Time zone", zone(new Date())),
    state.joint && fact("Voters", marked("warn", "changing")),
    alarms.length > 0 && fact("Alarms", marked("bad", alarms.join(", "))),
    backupFacts(),
  );
}

function drawBanner() {
  const isShown = isLost() && login.state !== "signed out";
  const age = connection.heardAt
    ? `This page is out of date: it has had no news since ${clock(connection.heardAt)}.`
    : "This page has no data yet.";
  document.body.classList.toggle("stale", isShown);
  say($("stale"), isShown ? `${age} It keeps trying to connect. Cause: ${connection.cause}` : "");
}

export function drawHealth() {
  const { level, sentence } = summary();
  $("health").className = `health ${level}`;
  say($("health-mark"), MARKS[level]);
  say($("health-text"), sentence);
  drawBanner();
  const parts = [!isLive() && sentence, cluster.state?.cluster.name, "hstore"];
  document.title = `${MARKS[level]} ${parts.filter(Boolean).join(" · ")}`;
  if (login.state !== "signed in") return;
  refreshBackup();
  drawFacts();
}
