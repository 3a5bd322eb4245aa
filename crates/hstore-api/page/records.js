// Reads and writes the JSON formats of `hstore-cli export`.

import { compare } from "./plan.js";
import { bytesOf, fromBase64, size, textOf, toBase64 } from "./text.js";

/** @typedef {import("./store.js").Bytes} Bytes */

const FILE_BYTES_MAX = 32 * 1024 * 1024;

/** @type {(name: string, bytes: Bytes) => object} */
const field = (name, bytes) => (textOf(bytes) === null ? { [`${name}_b64`]: toBase64(bytes) } : { [name]: textOf(bytes) });

/** @type {(key: Bytes, value: Bytes) => string} */
export const formatRecord = (key, value) => `${JSON.stringify({ ...field("key", key), ...field("value", value) })}\n`;

/** @param {string} problem */
const invalid = (problem) => new Error(`Nothing was imported: ${problem}. hstore-cli import reads more formats and larger files.`);

/** @type {(text: string, place: string) => any} */
function parse(text, place) {
  try {
    return JSON.parse(text);
  } catch {
    throw invalid(`${place} is incomplete or not JSON`);
  }
}

/** @type {(record: any, name: string) => Bytes | null} */
function readField(record, name) {
  const [text, base64] = [record?.[name], record?.[`${name}_b64`]];
  if (typeof text === "string") return /\p{Cs}/u.test(text) ? null : bytesOf(text);
  return typeof base64 === "string" ? fromBase64(base64) : null;
}

/** Returns at least one pair, in key order. @type {(file: Blob) => Promise<{ key: Bytes, value: Bytes }[]>} */
export async function readRecords(file) {
  if (file.size > FILE_BYTES_MAX) throw invalid(`the file exceeds ${size(FILE_BYTES_MAX)}`);
  // Trimming also removes a byte order mark.
  const text = textOf(new Uint8Array(await file.arrayBuffer()))?.trim();
  if (text === undefined) throw invalid("the file is not UTF-8");
  /** @type {unknown[]} */
  const records = text.startsWith("[") ? parse(text, "the file") : text.split("\n").filter((line) => line.trim()).map((line, at) => parse(line, `record ${at + 1}`));
  const pairs = records.map((record, at) => {
    const [key, value] = [readField(record, "key"), readField(record, "value")];
    // Records with more fields come from other programs, which may encode these two.
    if (!key?.length || !value || Object.keys(Object(record)).length > 2) throw invalid(`record ${at + 1} must have a key and a value as strings, and nothing else`);
    return { key, value, at };
  }).sort((a, b) => compare(a.key, b.key));
  const repeated = pairs.find(({ key }, at) => at > 0 && !compare(key, pairs[at - 1].key));
  if (repeated) throw invalid(`record ${repeated.at + 1} repeats a key`);
  if (!pairs.length) throw invalid("the file has no records");
  return pairs;
}
