// Reads and writes keys. Keys and values are bytes.

import { get, query, Refusal } from "./api.js";
import { decode } from "./ranges.js";
import { bytesOf, inPath, toBase64 } from "./text.js";
import { write } from "./write.js";

/**
 * @typedef {Uint8Array<ArrayBuffer>} Bytes
 * @typedef {{ value: Bytes, revision: number, lease?: string }} Entry
 * @typedef {{ key: string, value?: string, mod_revision: string, lease?: string }} KeyValue
 * @typedef {{ keeps?: boolean, lease?: string, ttl?: number }} Expiry
 */

/** Returns a REST field, which is either text or base64. @type {(object: Record<string, any>, name: string) => Bytes} */
export const bytesField = (object, name) =>
  object[name] === undefined ? decode(object[`${name}_base64`]) : bytesOf(object[name]);

/** Returns the address of a key under a route. Browsers would resolve a literal `.` or `..`. @type {(route: string, key: Uint8Array) => string} */
export const keyPath = (route, key) => `${route}/${encodeURIComponent(toBase64(key))}?key_encoding=base64`;

/** @type {(request: object, signal?: AbortSignal) => Promise<{ kvs: KeyValue[], more: boolean, total: number, revision: number }>} */
export async function range(request, signal) {
  const { kvs = [], more = false, count = 0, header } = await query("/v3/kv/range", request, { signal });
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
 * Writes a key if it is still at `revision`, which is 0 for a missing key, and returns the new revision.
 * A user who may not read the key cannot compare it, and passes null.
 * @type {(key: Bytes, value: Bytes, revision: number | null, expiry: Expiry) => Promise<number>}
 */
export async function save(key, value, revision, { keeps, lease, ttl }) {
  const json = { key_base64: toBase64(key), value_base64: toBase64(value), lease, ttl };
  /** @type {Record<string, string>} */
  const headers = revision === null ? {} : revision ? { "If-Match": `"${revision}"` } : { "If-None-Match": "*" };
  return (await write("Saving", keeps ? "/update?keep_ttl=true" : "/write", { json, headers })).revision;
}

/** Deletes a key if it is still at `revision`. Unlike an address, a transaction holds a key of any length. @type {(key: Bytes, revision: number) => Promise<void>} */
export async function remove(key, revision) {
  const compare = [{ key: toBase64(key), target: "MOD", result: "EQUAL", mod_revision: revision }];
  const { succeeded } = await write("Deleting", "/v3/kv/txn", {
    json: { compare, success: [{ request_delete_range: { key: toBase64(key) } }] },
  });
  if (!succeeded)
    throw new Refusal("conflict", `the key is no longer at revision ${revision}. Check its new state.`, 412, "refused");
}

/** @type {(prefix: Bytes, after: Bytes | undefined, limit: number, signal?: AbortSignal) => Promise<{ names: { count: number, is_prefix: boolean }[], more: boolean }>} */
export const children = (prefix, after, limit, signal) =>
  get(`/keys?prefix=${inPath(prefix)}&limit=${limit}${after ? `&after=${inPath(after)}` : ""}`, { signal });
