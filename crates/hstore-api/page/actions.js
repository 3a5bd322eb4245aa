// What can be done to a node, and saving a snapshot. Each action is confirmed first.

import { ask, get, hasCode, LONG_MS, messageOf } from "./api.js";
import { cluster } from "./cluster.js";
import { localConfig } from "./config.js";
import { isLost } from "./connection.js";
import { confirmed } from "./dialog.js";
import { download, h } from "./dom.js";
import { unlessRoot } from "./login.js";
import { notice, progress } from "./notice.js";
import { size } from "./text.js";
import { describe, write } from "./write.js";

/**
 * @typedef {import("./cluster.js").Member} Member
 * @typedef {{ verb: string, label: string, text: (row: Member) => string, danger?: boolean, typed?: boolean }} Action
 */

/** @param {Member} row */
const isUp = (row) => row.state === "up";

const hasOthers = () => cluster.state.members.length > 1;

/** The stop that ends the process, for a cluster that has members without standby. @type {Action} */
const EXIT = {
  verb: "stop",
  label: "Stop",
  danger: true,
  text: (row) =>
    `Standby needs every member to be upgraded. ${row.name} will exit instead, and can be started only on its own host.`,
};

/** @type {(Action & { applies: (row: Member) => boolean })[]} */
const ACTIONS = [
  {
    verb: "transfer",
    label: "Elect",
    applies: (row) => isUp(row) && row.voter && row.id !== cluster.state.leader,
    text: (row) => `Leadership will be transferred to ${row.name}. Writes will pause briefly.`,
  },
  {
    verb: "restart",
    label: "Restart",
    applies: isUp,
    text: (row) => `${row.name} will shut down gracefully and restart.`,
  },
  {
    verb: "standby",
    label: "Stop",
    applies: isUp,
    danger: true,
    text: (row) => `${row.name} will shut down gracefully and wait in standby.${howToStart(row)}`,
  },
  {
    verb: "kill",
    label: "Kill",
    applies: (row) => isUp(row) || row.health === "standby",
    danger: true,
    text: (row) =>
      `${row.name} will terminate immediately, as if its host had crashed. No acknowledged writes will be lost.`,
  },
  {
    verb: "start",
    label: "Start",
    applies: (row) => row.state === "stopped",
    text: (row) => `${row.name} will start with its previous settings.`,
  },
  {
    verb: "promote",
    label: "Promote",
    applies: (row) => isUp(row) && !row.voter,
    text: (row) => `${row.name} will become a voter.`,
  },
  {
    verb: "demote",
    label: "Demote",
    applies: (row) => isUp(row) && row.voter && hasOthers(),
    danger: true,
    text: (row) => `${row.name} will become a non-voting learner.`,
  },
  {
    verb: "remove",
    label: "Remove",
    applies: hasOthers,
    danger: true,
    typed: true,
    text: (row) => `${row.name} will be removed permanently. It can rejoin only with an empty data directory.`,
  },
];

const STOPS = ["stop", "restart", "standby", "kill"];
const NO_QUORUM = " Without this node, the cluster has no quorum and cannot accept writes.";

/** @param {Member} row */
function howToStart(row) {
  if (row.id !== cluster.state.via) return "";
  return ` It serves this dashboard, so start it from another member's, or with hstore-server restart -h ${row.client_address} ${row.name} --cluster ${cluster.state.cluster.id}.`;
}

/** @type {(action: Action, row: Member) => Promise<void>} */
async function act({ verb, label, text, danger, typed }, row) {
  const [title, path] = [`${label} ${row.name}`, `/cluster/nodes/${row.id}`];
  const check = STOPS.includes(verb) ? await get(`${path}/quorum`).catch(() => null) : {};
  const endsQuorum = check?.may_stop === false;
  const effect = [
    text(row),
    endsQuorum && h("strong", { class: "bad" }, NO_QUORUM),
    !check && " The effect on the quorum is unknown.",
  ];
  if (!(await confirmed({ title: `${title}?`, text: effect, submit: label, danger, typed: typed ? row.name : null })))
    return;
  // Only a dialog that announced the loss of the quorum may override the node's own check.
  const force = verb === "standby" && endsQuorum ? "?force=true" : "";
  try {
    // A late repetition could stop a node that has been started since.
    await write(title, `${path}/${verb}${force}`, { isRepeatable: false, timeoutMs: LONG_MS });
    notice(`${title}: done`);
  } catch (error) {
    if (verb === "standby" && hasCode(error, "unsupported")) return act(EXIT, row);
    notice(`${title}: ${describe("not done", error)}`, true);
  }
}

/** Returns the menu items of a node. @type {(row: Member) => import("./menu.js").Item[]} */
export function nodeActions(row) {
  // The stories of a demo depend on its nodes, so only its panel controls them.
  const actions = cluster.isDemo ? [] : ACTIONS.filter((action) => action.applies(row));
  const denied = isLost() ? "needs the connection" : unlessRoot();
  return actions.map((action) => ({ label: action.label, danger: action.danger, denied, run: () => act(action, row) }));
}

/** Returns a snapshot with every acknowledged write. Without a quorum, offers this node's own data, and returns null if that is declined. */
async function requestSnapshot() {
  const options = { method: "POST", timeoutMs: LONG_MS };
  try {
    return await ask("/cluster/snapshot", options);
  } catch (error) {
    if (!hasCode(error, "no_quorum", "timeout")) throw error;
    const text =
      "This node cannot reach a majority, so its data may lack acknowledged writes. If the cluster still has a quorum, save from another node instead.";
    const isWanted = await confirmed({ title: "Save possibly stale data?", text, submit: "Save anyway", danger: true });
    return isWanted ? ask("/cluster/snapshot?consistency=serializable", options) : null;
  }
}

/** @param {boolean} expectsEncryption */
async function downloadSnapshot(expectsEncryption) {
  const response = await requestSnapshot();
  if (!response) return notice("No snapshot was saved.");
  const isEncrypted = response.headers.has("hstore-snapshot-encryption");
  if (expectsEncryption && !isEncrypted) {
    await response.body?.cancel();
    throw new Error("backup-recipients was turned off in the meantime. Save again for an unencrypted file.");
  }
  const blob = await response.blob();
  download(
    blob,
    `${cluster.state.cluster.name || "hstore"}-${cluster.state.revision}.snapshot${isEncrypted ? ".age" : ""}`,
  );
  notice(`Snapshot saved: ${size(blob.size)}, ${isEncrypted ? "encrypted" : "not encrypted"}`);
}

export async function saveSnapshot() {
  try {
    const expectsEncryption = (await localConfig()).effective.settings["backup-recipients"].value !== "off";
    const encryption = expectsEncryption
      ? "It is encrypted to the keys in backup-recipients."
      : "It is not encrypted, because backup-recipients is off.";
    const text = `This downloads a full copy of the store. ${encryption} Use hstore-server restore to create a new cluster from the file.`;
    if (await confirmed({ title: "Save a snapshot?", text, submit: "Save" }))
      await downloadSnapshot(expectsEncryption).finally(progress("Creating a snapshot…").end);
  } catch (error) {
    notice(`Snapshot failed: ${messageOf(error)}`, true);
  }
}
