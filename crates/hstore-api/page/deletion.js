// Deletes a prefix after a preview.
//
// Invariant: the delete is one transaction, which fails if a key was written after the preview.

import { confirmed, notice } from "./dialog.js";
import { h } from "./dom.js";
import { KEYS_MAX } from "./plan.js";
import { prefixRange, showEncoded } from "./ranges.js";
import { hasCode, range, transact } from "./store.js";
import { bytesOf, count, keyCount, plain } from "./text.js";
import { offerUndo, revertCommand } from "./undo.js";
import { messageOf, prompt } from "./view.js";

const PREVIEW_KEYS = 100;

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
  const span = { keys: [bytesOf(prefix)], isPrefix: true, to: preview.revision };
  const isUnchanged = { ...keys, target: "MOD", result: "LESS", mod_revision: preview.revision + 1 };
  const { revision, deleted } = await transact([isUnchanged], [{ request_delete_range: keys }]).catch((error) => {
    if (hasCode(error, "conflict")) throw new Error("Nothing was deleted, because a key was written after the preview. Preview again.");
    if (!hasCode(error, "outcome_unknown", "timeout", "unreachable")) throw error;
    throw new Error(`The keys may have been deleted (${messageOf(error)}). To get them back, run: ${revertCommand(span)}`);
  });
  if (deleted) offerUndo({ title: [`Deleted ${keyCount(deleted)} under `, plain(prefix)], total: deleted }, { ...span, to: revision - 1, until: revision, except: [] }, onChange);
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
    total > KEYS_MAX ? `Undoing more than ${keyCount(KEYS_MAX)} needs hstore-cli revert.`
      : "You can undo this until the history is compacted, except for locks and keys whose lease has ended or is not yours to use.",
  ],
  yes: "Delete",
  danger: true,
  typed: total > kvs.length ? String(total) : null,
});
