// The forms that copy, rename, delete, import and export keys.

import { ask, LONG_MS } from "./api.js";
import { prompt } from "./dialog.js";
import { download } from "./dom.js";
import { progress } from "./notice.js";
import { runPlan } from "./plans.js";
import { bytesOf, inPath, keyCount, size, textOf, toBase64 } from "./text.js";

/** @typedef {import("./store.js").Bytes} Bytes */

/** The browser holds the whole file in memory. */
const EXPORT_BYTES_MAX = 128 * 1024 * 1024;

const NEWLINE = 0x0a;

const KIND = {
  name: "kind",
  label: "Action",
  options: [
    ["move", "rename"],
    ["copy", "copy"],
  ],
};

/** @param {string} text */
const encode = (text) => toBase64(bytesOf(text));

/** @param {string} kind */
const transferKind = (kind) => (kind === "copy" ? "copy" : "move");

/** @type {(key: Bytes, onDone: (key: Bytes) => unknown) => Promise<boolean>} */
export function transferKey(key, onDone) {
  const text = "The new key gets the value and the time that is left. The history stays under the old name.";
  const fields = [{ name: "to", label: "New name", value: textOf(key) ?? "", required: true }, KIND];
  return prompt(
    { title: "Rename or copy this key", text, submit: "Preview", fields },
    ({ to, kind }, _isOther, signal) =>
      runPlan(
        { kind: transferKind(kind), keys: [toBase64(key), encode(to)], prefix: false },
        { signal, onDone: () => onDone(bytesOf(to)) },
      ),
  );
}

/** @param {string} suggestion */
export function transferPrefix(suggestion) {
  const text = "The new keys get the values and the time that is left. The history stays under the old names.";
  const fields = [
    { name: "from", label: "Prefix", value: suggestion, required: true },
    { name: "to", label: "New prefix", required: true },
    KIND,
  ];
  return prompt(
    { title: "Rename or copy a prefix", text, submit: "Preview", fields },
    ({ from, to, kind }, _isOther, signal) =>
      runPlan({ kind: transferKind(kind), keys: [encode(from), encode(to)], prefix: true }, { signal }),
  );
}

/** @param {string} suggestion */
export function deletePrefix(suggestion) {
  const fields = [{ name: "prefix", label: "Prefix", value: suggestion, required: true }];
  return prompt(
    {
      title: "Delete a prefix",
      text: "The next step lists the keys that start with this text.",
      submit: "Preview",
      fields,
    },
    ({ prefix }, _isOther, signal) => runPlan({ kind: "delete", keys: [encode(prefix)], prefix: true }, { signal }),
  );
}

export function importFile() {
  const fields = [
    { name: "file", label: "File", type: "file", required: true },
    { name: "prefix", label: "Prefix to add" },
    {
      name: "kind",
      label: "Other keys under that prefix",
      options: [
        ["import", "keep"],
        ["sync", "delete"],
      ],
    },
  ];
  return prompt(
    {
      title: "Import keys",
      text: "Choose a file from Export or hstore-cli export. Existing keys keep their TTLs, so one that expires is skipped unless its record has a TTL too.",
      submit: "Preview",
      fields,
    },
    ({ file, prefix, kind }, _isOther, signal) =>
      runPlan({ kind: kind === "sync" ? "sync" : "import", keys: [encode(prefix)], prefix: true }, { file, signal }),
  );
}

/** Returns the file of an export, and the number of its keys. @type {(path: string, signal: AbortSignal) => Promise<{ file: Blob, total: number }>} */
async function readExport(path, signal) {
  const response = await ask(path, { signal, timeoutMs: LONG_MS });
  let [bytes, total] = [0, 0];
  const counter = new TransformStream({
    /** @type {(chunk: Uint8Array, output: TransformStreamDefaultController) => void} */
    transform(chunk, output) {
      for (let at = chunk.indexOf(NEWLINE); at >= 0; at = chunk.indexOf(NEWLINE, at + 1)) total += 1;
      if ((bytes += chunk.length) > EXPORT_BYTES_MAX) output.error();
      else output.enqueue(chunk);
    },
  });
  const file = await new Response(response.body?.pipeThrough(counter)).blob().catch(() => {
    signal.throwIfAborted();
    throw new Error(
      bytes > EXPORT_BYTES_MAX
        ? `The export exceeds ${size(EXPORT_BYTES_MAX)}. Use hstore-cli export.`
        : "The export broke off. Try again, or use hstore-cli export, which names the cause.",
    );
  });
  return { file, total };
}

/** @param {string} suggestion */
export function exportPrefix(suggestion) {
  const text = "The file has the keys, values and remaining TTLs of one revision as JSON Lines. Locks are left out.";
  const fields = [
    { name: "prefix", label: "Prefix", value: suggestion },
    {
      name: "strips",
      label: "Key names",
      options: [
        ["false", "with the prefix"],
        ["true", "without the prefix"],
      ],
    },
  ];
  return prompt(
    { title: "Export a prefix", text, submit: "Download", fields },
    async ({ prefix, strips }, _isOther, signal) => {
      const line = progress("Exporting…");
      const { file, total } = await readExport(
        `/export?prefix=${inPath(bytesOf(prefix))}&strip_prefix=${strips}`,
        signal,
      ).finally(line.end);
      if (!total) throw new Error("No key starts with this prefix.");
      download(file, "keys.jsonl");
      return `Exported ${keyCount(total)}.`;
    },
  );
}
