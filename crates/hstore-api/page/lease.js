// Reads and revokes one lease. IDs have 64 bits, so they stay decimal strings and never become numbers.

import { ask, isDenied, query } from "./api.js";
import { caller, may } from "./login.js";
import { decode } from "./ranges.js";
import { duration } from "./text.js";
import { destructive } from "./view.js";
import { write } from "./write.js";

/** @typedef {{ TTL?: string, grantedTTL?: string, keys?: string[], unlisted?: string }} Lease */

const PATH = "/v3/lease/timetolive";

/** The API returns all keys of a lease or none. A longer response is abandoned. */
const RESPONSE_BYTES_MAX = 256 * 1024;

/** @param {string} id */
export const hex = (id) => BigInt.asUintN(64, BigInt(id)).toString(16);

/** @param {Lease} lease */
export const timeLeft = ({ TTL = "0", grantedTTL }) => (TTL === "-1" ? "ended" : `${duration(Number(TTL) * 1000)} of ${duration(Number(grantedTTL) * 1000)}`);

/** @type {(id: string, signal?: AbortSignal) => Promise<Lease>} */
export const readTtl = (id, signal) => query(PATH, { ID: id }, { signal });

/**
 * Returns a lease with its keys, or with the reason that they are `unlisted`.
 * @type {(id: string, signal?: AbortSignal) => Promise<Lease>}
 */
export async function readLease(id, signal) {
  let bytes = 0;
  const limit = new TransformStream({
    transform: (chunk, output) => ((bytes += chunk.length) > RESPONSE_BYTES_MAX ? output.terminate() : output.enqueue(chunk)),
  });
  try {
    const response = await ask(PATH, { method: "POST", json: { ID: id, keys: true }, signal });
    return await new Response(response.body?.pipeThrough(limit)).json();
  } catch (error) {
    if (bytes <= RESPONSE_BYTES_MAX && !isDenied(error)) throw error;
    return { ...(await readTtl(id, signal)), unlisted: isDenied(error) ? "no permission to read them" : "too many to list" };
  }
}

/** Returns the menu item that revokes a lease, of whose keys some are known. @type {(id: string, keys: string[]) => import("./menu.js").Item} */
export function revokeItem(id, keys) {
  const text = "This deletes all its keys and releases its locks. Their holder may keep running until it notices.";
  const isAllowed = caller.may_administer || keys.every((key) => may("writable", decode(key)));
  return destructive("Revoke", `the lease ${hex(id)}`, text, () => write("Revoking", "/v3/lease/revoke", { json: { ID: id } }), isAllowed ? "" : "requires permission to write its keys");
}
