// Compares states of the store, and writes changes in guarded transactions, as hstore-cli does.
//
// Invariants:
// - A key is written only if it is still in its `old` state.
// - A key is written with its lease, or not at all. The key of a lock is never written.
// - A moved key is written and deleted in one transaction.

import { blocks } from "./api.js";
import { hex } from "./lease.js";
import { decode } from "./ranges.js";
import { bytesField, hasCode, isAt, list, range, transact } from "./store.js";
import { toBase64 } from "./text.js";

/**
 * `next` is missing for a deletion. If its key differs, that key is moved to `key`.
 * @typedef {{ key: Bytes, old?: Pair, next?: Pair }} Change
 * @typedef {import("./store.js").Entry & { key: Bytes }} Pair
 * @typedef {import("./store.js").Bytes} Bytes
 * @typedef {keyof typeof SKIPS} Skip
 * @typedef {{ written: (batch: Change[], revision: number) => void, skipped: (change: Change, skip: Skip) => void, skipsConflicts: boolean }} Listener
 */

/** Larger changes are left to hstore-cli. */
export const KEYS_MAX = 10000;

/** These fit the default limits of a request. A batch that exceeds lower ones is split. */
const BATCH_OPERATIONS = 128;
const BATCH_BYTES = 512 * 1024;

export const SKIPS = {
  conflict: "written again since",
  lease_not_found: "the lease has ended",
  lock: "part of a lock or election",
  permission_denied: "no permission to use the lease",
};

/** @type {(a: Bytes, b: Bytes) => number} */
export function compare(a, b) {
  const at = a.findIndex((byte, index) => byte !== b[index]);
  return at < 0 ? a.length - b.length : a[at] - (b[at] ?? -1);
}

/** Reads a key or a prefix in key order. @type {(key: Bytes, isPrefix: boolean, revision: number) => AsyncGenerator<Pair, undefined>} */
export async function* stored(key, isPrefix, revision) {
  if (!isPrefix) {
    const { kvs } = await range({ key: toBase64(key), revision });
    yield* kvs.map((found) => ({ key, value: decode(found.value), revision: Number(found.mod_revision), lease: found.lease }));
    return;
  }
  const reading = new AbortController();
  try {
    for await (const line of blocks((await list(key, revision, reading.signal)).body, "\n")) {
      const entry = JSON.parse(line);
      yield { key: bytesField(entry, "key"), value: bytesField(entry, "value"), revision: entry.revision, lease: entry.lease };
    }
  } finally {
    reading.abort();
  }
}

/**
 * Returns the changes from one sorted state to another. `keyOf` is the destination of a pair.
 * @type {(olds: AsyncGenerator<Pair, undefined>, nexts: AsyncIterable<Pair> | Pair[], keyOf?: (pair: Pair) => Bytes) => AsyncGenerator<Change>}
 */
export async function* differences(olds, nexts, keyOf = (/** @type {Pair} */ pair) => pair.key) {
  const advance = async () => (await olds.next()).value;
  try {
    let old = await advance();
    for await (const next of nexts) {
      const key = keyOf(next);
      for (; old && compare(old.key, key) < 0; old = await advance()) yield { key: old.key, old };
      if (!old || compare(old.key, key) > 0) {
        yield { key, next };
        continue;
      }
      if (isMove({ key, next }) || old.lease !== next.lease || compare(old.value, next.value)) yield { key, old, next };
      old = await advance();
    }
    for (; old; old = await advance()) yield { key: old.key, old };
  } finally {
    await olds.return(undefined);
  }
}

/** @param {Change} change */
const isMove = ({ key, next }) => next !== undefined && compare(key, next.key) !== 0;

/** Returns a change, and the deletion of its source. @type {(change: Change) => Change[]} */
const stepsOf = (change) => (change.next && isMove(change) ? [change, { key: change.next.key, old: change.next }] : [change]);

/** @param {Change} change */
export const sizeOf = (change) => stepsOf(change).reduce((sum, { key, next }) => sum + 2 * key.length + (next?.value.length ?? 0), 0);

/** A written lock key would block its queue for a client that no longer waits. @param {Change} change */
export const isLock = ({ old, next }) => [old, next].some((pair) => pair?.lease && new TextDecoder().decode(pair.key).endsWith(`/${hex(pair.lease)}`));

/** @param {Change} step */
const operation = ({ key, next }) =>
  next ? { request_put: { key: toBase64(key), value: toBase64(next.value), lease: next.lease } } : { request_delete_range: { key: toBase64(key) } };

/** Has the server check the size and the permissions of a change, under a guard that never holds. @param {Change} change */
export async function check(change) {
  const steps = stepsOf({ ...change, next: change.next && { ...change.next, lease: undefined } });
  await transact(steps.map(({ key }) => isAt(key, Number.MAX_SAFE_INTEGER)), steps.map(operation)).catch((error) => {
    if (!hasCode(error, "conflict")) throw error;
  });
}

/** @type {(changes: AsyncIterable<Change>, listener: Listener) => Promise<void>} */
export async function apply(changes, listener) {
  /** @type {Change[]} */
  let batch = [];
  let bytes = 0;
  for await (const change of changes) {
    if (batch.length && (batch.length * stepsOf(change).length >= BATCH_OPERATIONS || bytes + sizeOf(change) > BATCH_BYTES)) {
      await write(batch, listener);
      [batch, bytes] = [[], 0];
    }
    // The old value may be large, and is not needed.
    batch.push({ ...change, old: change.old && { ...change.old, value: new Uint8Array() } });
    bytes += sizeOf(change);
  }
  if (batch.length) await write(batch, listener);
}

/** Writes a batch in key order. A refused one is halved until the cause is a single key. @type {(batch: Change[], listener: Listener) => Promise<void>} */
async function write(batch, listener) {
  /** @type {Skip} */
  let skip = "lock";
  if (!batch.some(isLock)) {
    const steps = batch.flatMap(stepsOf);
    try {
      const { revision } = await transact(steps.map(({ key, old }) => isAt(key, old?.revision ?? 0)), steps.map(operation));
      return listener.written(batch, revision);
    } catch (error) {
      if (hasCode(error, "conflict") && listener.skipsConflicts) skip = "conflict";
      else if (hasCode(error, "lease_not_found")) skip = "lease_not_found";
      // Attaching a key to a lease needs write permission for the lease's other keys.
      else if (hasCode(error, "permission_denied") && batch.some(({ next }) => next?.lease)) skip = "permission_denied";
      else if (batch.length === 1 || !hasCode(error, "too_many_operations", "request_too_large")) throw error;
    }
  }
  if (batch.length === 1) return listener.skipped(batch[0], skip);
  const half = batch.length >> 1;
  await write(batch.slice(0, half), listener);
  await write(batch.slice(half), listener);
}
