// Reads and writes keys. Keys and values are bytes, and every write is conditional.

import { ask, get, post, Refusal } from "./api.js";
import { decode } from "./ranges.js";
import { bytesOf, inPath, toBase64 } from "./text.js";

/**
 * @typedef {Uint8Array<ArrayBuffer>} Bytes
 * @typedef {{ value: Bytes, revision: number, lease?: string }} Entry
 * @typedef {{ key: string, value?: string, mod_revision: string, lease?: string }} KeyValue
 * @typedef {{ ignore_lease?: boolean, lease?: string, ttl?: number }} Expiry
 */

/** Returns a REST field, which is either text or base64. @type {(object: Record<string, any>, name: string) => Bytes} */
export const bytesField = (object, name) => (object[name] === undefined ? decode(object[`${name}_base64`]) : bytesOf(object[name]));

/** @type {(error: unknown, ...codes: string[]) => boolean} */
export const hasCode = (error, ...codes) => error instanceof Refusal && codes.includes(error.code);

/** @type {(request: object, signal?: AbortSignal) => Promise<{ kvs: KeyValue[], more: boolean, total: number, revision: number }>} */
export async function range(request, signal) {
  const { kvs = [], more = false, count = 0, header } = await post("/v3/kv/range", request, { signal });
  return { kvs, more, total: Number(count), revision: Number(header.revision) };
}

/**
 * Returns the entry of a key, or null. If `known` is still current, its value is not read again.
 * @type {(key: Bytes, known?: Entry | null, signal?: AbortSignal) => Promise<Entry | null>}
 */
export async function read(key, known, signal) {
  const [found] = (await range({ key: toBase64(key), keys_only: Boolean(known) }, signal)).kvs;
  if (!found) return null;
  const revision = Number(found.mod_revision);
  if (known) return known.revision === revision ? known : read(key, null, signal);
  return { value: decode(found.value), revision, lease: found.lease };
}

/**
 * Runs a transaction. Fails with `conflict` unless all comparisons hold.
 * @type {(compare: object[], success: object[]) => Promise<{ revision: number, deleted: number }>}
 */
export async function transact(compare, success) {
  const { succeeded, header, responses } = await post("/v3/kv/txn", { compare, success });
  if (!succeeded) throw new Refusal("conflict", "the key was modified by another client", 412);
  return { revision: Number(header.revision), deleted: Number(responses[0].response_delete_range?.deleted ?? 0) };
}

/** Compares a key's revision, which is 0 if it does not exist. @type {(key: Bytes, revision: number) => object} */
export const isAt = (key, revision) => ({ key: toBase64(key), target: "MOD", result: "EQUAL", mod_revision: revision });

/**
 * Writes a key if it is still at `revision`, and returns the new revision.
 * @type {(key: Bytes, value: Bytes, revision: number, expiry: Expiry) => Promise<number>}
 */
export async function write(key, value, revision, expiry) {
  if (!expiry.ttl) return (await transact([isAt(key, revision)], [{ request_put: { key: toBase64(key), value: toBase64(value), ...expiry } }])).revision;
  const headers = revision ? { "If-Match": `"${revision}"` } : { "If-None-Match": "*" };
  return (await post("/write", { key_base64: toBase64(key), value_base64: toBase64(value), ttl: expiry.ttl }, { headers })).revision;
}

/** Deletes a key if it is still at `revision`. @type {(key: Bytes, revision: number) => Promise<unknown>} */
export const remove = (key, revision) => transact([isAt(key, revision)], [{ request_delete_range: { key: toBase64(key) } }]);

/** @type {(prefix: Bytes, after: Bytes | undefined, limit: number, signal?: AbortSignal) => Promise<{ names: { count: number, is_prefix: boolean }[], more: boolean }>} */
export const children = (prefix, after, limit, signal) =>
  get(`/keys?prefix=${inPath(prefix)}&limit=${limit}${after ? `&after=${inPath(after)}` : ""}`, { signal });

/** Streams the entries under a prefix, one per line. @type {(prefix: Bytes, revision: number, signal: AbortSignal) => Promise<Response>} */
export const list = (prefix, revision, signal) =>
  ask(`/read?prefix=${inPath(prefix)}&rev=${revision}`, { signal, headers: { Accept: "application/x-ndjson" } });
