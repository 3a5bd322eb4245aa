// Reads and revokes one lease. IDs have 64 bits, so they stay decimal strings and never become numbers.

import { ask, post, Refusal } from "./api.js";
import { duration } from "./text.js";
import { destructive } from "./view.js";

/** @typedef {{ TTL?: string, grantedTTL?: string, keys?: string[], unlisted?: string }} Lease */

const PATH = "/v3/lease/timetolive";

/** The API returns all keys of a lease or none. A longer response is abandoned. */
const RESPONSE_BYTES_MAX = 256 * 1024;

/** @param {string} id */
export const hex = (id) => BigInt.asUintN(64, BigInt(id)).toString(16);

/** @param {unknown} error */
export const isDenied = (error) => error instanceof Refusal && error.code === "permission_denied";

/** @param {Lease} lease */
export const timeLeft = ({ TTL = "0", grantedTTL }) => (TTL === "-1" ? "ended" : `${duration(Number(TTL) * 1000)} of ${duration(Number(grantedTTL) * 1000)}`);

/** @type {(id: string, signal: AbortSignal) => Promise<Lease>} */
export const readTtl = (id, signal) => post(PATH, { ID: id }, { signal });

/**
 * Returns a lease with its keys, or with the reason that they are `unlisted`.
 * @type {(id: string, signal: AbortSignal) => Promise<Lease>}
 */
export async function readLease(id, signal) {
  let bytes = 0;
  const limit = new TransformStream({
    transform: (chunk, output) => ((bytes += chunk.length) > RESPONSE_BYTES_MAX ? output.terminate() : output.enqueue(chunk)),
  });
  try {
    const response = await ask(PATH, { method: "POST", body: JSON.stringify({ ID: id, keys: true }), signal });
    return await new Response(response.body?.pipeThrough(limit)).json();
  } catch (error) {
    if (bytes <= RESPONSE_BYTES_MAX && !isDenied(error)) throw error;
    return { ...(await readTtl(id, signal)), unlisted: isDenied(error) ? "no permission to read them" : "too many to list" };
  }
}

/** @param {string} id */
export const revokeItem = (id) => destructive("Revoke", `the lease ${hex(id)}`,
  "This deletes all its keys and releases its locks. Their holder may keep running until it notices.", () => post("/v3/lease/revoke", { ID: id }));
