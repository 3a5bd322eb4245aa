// The head of the page: one sentence on how the cluster is, and its positions.

import { get } from "./api.js";
import { cluster, nameOf } from "./cluster.js";
import { $, h, put, say } from "./dom.js";
import { count, duration, plain, zone } from "./text.js";

const MARKS = { healthy: "✓", degraded: "!", electing: "…", no_quorum: "✕", unknown: "?" };

/** In a demo, the leader of a later term than that of the state, which then comes from a node that was cut off. */
function newerLeader() {
  const { demo, state } = cluster;
  return demo?.term > state?.term ? demo.members.find((row) => row.id === demo.leader) : null;
}

function level() {
  if (cluster.signedOut) return "unknown";
  if (newerLeader()) return "electing";
  if (!cluster.state) return "unknown";
  if (!cluster.connected) return "no_quorum";
  return cluster.state.health.level;
}

function sentence() {
  if (cluster.signedOut) return "not signed in";
  if (newerLeader()) return `connecting to the new leader ${newerLeader().name}`;
  if (!cluster.connected && cluster.trouble) {
    const was = cluster.state ? "; showing the last known state" : "";
    return `disconnected (${cluster.trouble})${was}`;
  }
  return cluster.state ? cluster.state.health.sentence : "connecting";
}

/** Whether anybody leads who answers. */
const leads = (state) => state.members.some((row) => row.id === state.leader && row.state === "up");

const fact = (name, ...value) => h("div", {}, h("dt", {}, name), h("dd", {}, ...value));

/** An older backup is highlighted, as in `doctor`. */
export const BACKUP_AGE_MS_MAX = 10_000;

/** The last response of `/cluster/backup`, with its time, the settings version and when that was first seen. */
let backup = null;
let backupDueAt = 0;

/** Fetches the state of continuous backup if it is due. The header is drawn every second. */
async function refreshBackup() {
  if (!cluster.connected || cluster.signedOut || document.hidden || Date.now() < backupDueAt) return;
  const { settings } = cluster.state;
  const since = backup?.settings === settings ? backup.since : Date.now();
  // A backup is reported a few seconds after the setting that starts it.
  if (backup?.target === null && backup.at > since + 5000) return;
  backupDueAt = Infinity;
  try {
    backup = { ...(await get("/cluster/backup", { signal: AbortSignal.timeout(5000) })), at: Date.now(), settings, since };
  } catch {
    // The last known age keeps growing.
  }
  backupDueAt = Date.now() + 500;
  drawHealth();
}

function backupFacts() {
  if (!backup) return [];
  if (backup.target === null) return [fact("Backup", "off")];
  const age = backup.age_ms + Date.now() - backup.at;
  const text = backup.restorable ? `${duration(age)} old` : `incomplete for ${duration(age)}`;
  const problem = (name, kind, detail) => (detail ? fact(name, h("span", { class: kind }, plain(detail))) : "");
  return [
    fact("Backup", age > BACKUP_AGE_MS_MAX ? h("span", { class: "bad" }, text) : text),
    problem("Backup error", "bad", backup.error),
    problem("Backup warning", "warn", backup.warnings.join("; ")),
    problem("Backup gap", "warn", backup.gap),
  ];
}

export function drawHealth() {
  const state = cluster.state;
  const box = $("health");
  box.className = `health ${level()}`;
  say(box.querySelector(".mark"), MARKS[level()]);
  say($("health-text"), sentence());
  if (!state) return;
  refreshBackup();
  put($("cluster-name"), plain(state.cluster.name));
  document.title = `${MARKS[level()]} ${state.cluster.name} · hstore`;
  const gap = Math.max(0, state.commit - state.applied);
  put(
    $("facts"),
    fact("Leader", newerLeader() ? newerLeader().name : leads(state) ? plain(nameOf(state.leader)) : "none"),
    fact("Term", count(newerLeader() ? cluster.demo.term : state.term)),
    fact("Revision", count(state.revision)),
    fact("Applied index", count(state.applied), gap ? h("span", { class: "warn" }, ` ${count(gap)} behind`) : ""),
    fact("Version", state.versions.join(", ") || "–", state.versions.length > 1 ? h("span", { class: "warn" }, " mixed") : ""),
    fact("Cluster ID", h("code", {}, state.cluster.id)),
    fact("Time zone", zone(new Date())),
    state.joint ? fact("Voters", h("span", { class: "warn" }, "changing")) : "",
    state.alarms.length
      ? fact("Alarms", h("span", { class: "bad" }, state.alarms.map((alarm) => `${alarm.kind} (node ${alarm.node})`).join(", ")))
      : "",
    ...backupFacts(),
  );
}
