// Deletes a prefix after a preview, and undoes that.
//
// Invariants:
// - The delete is one transaction, which fails if a key was written after the preview.
// - An undo writes only keys that do not exist, each with its former lease.

import { blocks } from "./api.js";
import { clusterId } from "./cluster.js";
import { confirmed, notice } from "./dialog.js";
import { $, h, put } from "./dom.js";
import { hex } from "./lease.js";
import { prefixRange, showEncoded } from "./ranges.js";
import { bytesField, hasCode, isAt, list, range, transact } from "./store.js";
import { bytesOf, count, keyCount, plain, show, toBase64 } from "./text.js";
import { button, failure, hint, messageOf, prompt } from "./view.js";

/**
 * @typedef {{ key: import("./store.js").Bytes, value: import("./store.js").Bytes, lease?: string }} Deleted
 * @typedef {keyof typeof OUTCOMES} Outcome
 */

const PREVIEW_KEYS = 100;
const UNDO_KEYS_MAX = 10000;

/** These fit the default limits of a request. A batch that exceeds lower ones is split. */
const BATCH_KEYS = 128;
const BATCH_BYTES = 512 * 1024;

const OUTCOMES = {
  restored: "restored",
  conflict: "skipped: written again since the delete",
  lease_not_found: "skipped: the lease has ended",
  lock: "skipped: part of a lock or election",
  permission_denied: "skipped: no permission to use the lease",
};

/** @type {(suggestion: string, onChange: () => void) => Promise<void>} */
export const deletePrefix = (suggestion, onChange) => prompt({
  title: "Delete a prefix",
  text: "The next step lists the keys that start with this text.",
  submit: "Preview",
  fields: [{ name: "prefix", label: "Prefix", value: suggestion, required: true }],
}, async ({ prefix }) => {
  const keys = prefixRange(bytesOf(prefix));
  const preview = await range({ ...keys, keys_only: true, limit: PREVIEW_KEYS });
  if (!preview.total) throw new Error("No key starts with this prefix.");
  if (!(await confirmDelete(prefix, preview))) return;
  const isUnchanged = { ...keys, target: "MOD", result: "LESS", mod_revision: preview.revision + 1 };
  const { revision, deleted } = await transact([isUnchanged], [{ request_delete_range: keys }]).catch((error) => {
    if (hasCode(error, "conflict")) throw new Error("Nothing was deleted, because a key was written after the preview. Preview again.");
    if (!hasCode(error, "outcome_unknown", "timeout", "unreachable")) throw error;
    throw new Error(`The keys may have been deleted (${messageOf(error)}). To get them back, run: ${revertCommand(prefix, preview.revision)}`);
  });
  if (deleted) offerUndo({ prefix, revision: revision - 1, deleted }, onChange);
  else notice("The keys were already deleted.");
  onChange();
});

/** @type {(prefix: string, preview: Awaited<ReturnType<typeof range>>) => Promise<boolean>} */
const confirmDelete = (prefix, { kvs, total }) => confirmed({
  title: `Delete ${keyCount(total)} under ${prefix}?`,
  text: [
    h("ul", { class: "preview", tabindex: 0, "aria-label": "Keys to delete" },
      kvs.map(({ key, lease }) => h("li", {}, showEncoded(key), lease && h("span", { class: "quiet" }, " leased"))),
      total > kvs.length && h("li", { class: "quiet" }, `and ${count(total - kvs.length)} more`)),
    total > UNDO_KEYS_MAX ? `Undoing more than ${keyCount(UNDO_KEYS_MAX)} needs hstore-cli revert, which skips leased keys.`
      : "You can undo this until the history is compacted, except for locks and keys whose lease has ended or is not yours to use.",
  ],
  yes: "Delete",
  danger: true,
  typed: total > kvs.length ? String(total) : null,
});

/** @type {(prefix: string, revision: number) => string} */
function revertCommand(prefix, revision) {
  const [word, flags] = [/^[\w/.-]+$/.test(prefix) ? prefix : `'${prefix.replaceAll("'", "'\\''")}'`, `--prefix --to ${revision} --cluster-id ${clusterId()}`];
  return `hstore-cli revert ${prefix.startsWith("-") ? `${flags} -- ${word}` : `${word} ${flags}`}`;
}

/** `revision` is the last one with the keys. @type {(deletion: { prefix: string, revision: number, deleted: number }, onChange: () => void) => void} */
function offerUndo({ prefix, revision, deleted }, onChange) {
  const status = h("div", { role: "status" },
    hint("To revert the delete and all later writes under the prefix, except for leased keys: ", h("code", {}, show(bytesOf(revertCommand(prefix, revision))))));
  const [undoButton, dismiss] = [button("Undo", undo), button("Dismiss", () => banner.remove())];
  const banner = h("div", { class: "card deletion", tabindex: -1 },
    h("div", { class: "row wrap" }, h("h3", { class: "push" }, `Deleted ${keyCount(deleted)} under `, plain(prefix)),
      h("span", { class: "row" }, deleted <= UNDO_KEYS_MAX && undoButton, dismiss)), status);
  $("keys").before(banner);
  banner.focus();

  /** The number of keys with each outcome, and the first of them. @type {Map<Outcome, { total: number, first: Uint8Array }>} */
  const tally = new Map();
  let handled = 0;
  const report = () => [...tally].map(([outcome, { total, first }]) =>
    h("p", {}, `${keyCount(total)} ${OUTCOMES[outcome]}`, outcome !== "restored" && [" (", show(first, 200), total > 1 ? ", …)" : ")"]));

  /** @type {(outcome: Outcome, batch: Deleted[]) => void} */
  function record(outcome, batch) {
    const { total = 0, first = batch[0].key } = tally.get(outcome) ?? {};
    tally.set(outcome, { total: total + batch.length, first });
    handled += batch.length;
    put(status, hint(`Restoring: ${count(handled)} of ${count(deleted)}. Keep this tab open.`));
  }

  async function undo() {
    banner.focus();
    undoButton.disabled = dismiss.disabled = true;
    try {
      for await (const batch of batches({ prefix, revision, skip: handled })) await restore(batch, record);
      put(status, report());
      undoButton.remove();
    } catch (error) {
      put(status, report(), failure(hasCode(error, "compacted")
        ? `The history is compacted. Restore revision ${revision} from a backup.`
        : `The undo stopped after ${count(handled)} of ${keyCount(deleted)}: ${messageOf(error)}. Press Undo to continue.`));
    }
    undoButton.disabled = dismiss.disabled = false;
    onChange();
  }
}

/** Reads the deleted entries, one batch at a time. @param {{ prefix: string, revision: number, skip: number }} from */
async function* batches({ prefix, revision, skip }) {
  const reading = new AbortController();
  /** @type {Deleted[]} */
  let batch = [];
  let bytes = 0;
  try {
    for await (const line of blocks((await list(bytesOf(prefix), revision, reading.signal)).body, "\n")) {
      if ((skip -= 1) >= 0) continue;
      if (batch.length === BATCH_KEYS || (batch.length && bytes + line.length > BATCH_BYTES)) {
        yield batch;
        [batch, bytes] = [[], 0];
      }
      const entry = JSON.parse(line);
      batch.push({ key: bytesField(entry, "key"), value: bytesField(entry, "value"), lease: entry.lease });
      bytes += line.length;
    }
    if (batch.length) yield batch;
  } finally {
    reading.abort();
  }
}

/** A restored lock key would block its queue for a client that no longer waits. @param {Deleted} entry */
const isLock = ({ key, lease }) => lease && new TextDecoder().decode(key).endsWith(`/${hex(lease)}`);

/**
 * Restores a batch in key order. A refused batch is halved until the cause is a single key.
 * @type {(batch: Deleted[], record: (outcome: Outcome, batch: Deleted[]) => void) => Promise<void>}
 */
async function restore(batch, record) {
  /** @type {Outcome} */
  let outcome = "lock";
  if (!batch.some(isLock)) {
    try {
      await transact(batch.map(({ key }) => isAt(key, 0)), batch.map(({ key, value, lease }) => ({ request_put: { key: toBase64(key), value: toBase64(value), lease } })));
      return record("restored", batch);
    } catch (error) {
      if (hasCode(error, "conflict")) outcome = "conflict";
      else if (hasCode(error, "lease_not_found")) outcome = "lease_not_found";
      // Attaching a key to a lease needs write permission for the lease's other keys.
      else if (hasCode(error, "permission_denied") && batch.some(({ lease }) => lease)) outcome = "permission_denied";
      else if (batch.length === 1 || !hasCode(error, "too_many_operations", "request_too_large")) throw error;
    }
  }
  if (batch.length === 1) return record(outcome, batch);
  const half = batch.length >> 1;
  await restore(batch.slice(0, half), record);
  await restore(batch.slice(half), record);
}
