// Reads and changes the cluster's settings.
//
// Invariant: a change replaces only the value that its form has shown. Other settings may change meanwhile.

import { get, hasCode, messageOf } from "./api.js";
import { cluster } from "./cluster.js";
import { unlessRoot } from "./login.js";
import { UnknownOutcome, write } from "./write.js";

/**
 * A change is for the whole cluster if `node` is empty. A value of null is not set.
 * @typedef {{ node: string, name: string, seen: string | null, value: string | null }} Change
 * @typedef {{ value: string, origin: string, changes_for?: string }} Setting
 * @typedef {{ version: number, cluster: Record<string, string>, nodes: Record<string, Record<string, string>>,
 *   effective: { node: string, settings: Record<string, Setting> }, descriptions: Record<string, string> }} Config
 */

const PATH = "/cluster/config";

/** Returns this node's own copy, which needs no quorum. @type {(signal?: AbortSignal) => Promise<Config>} */
export const localConfig = (signal) => get(`${PATH}?consistency=serializable`, { signal });

/** @type {(config: Config, node: string, name: string) => string | null} */
export const valueIn = (config, node, name) => (node ? config.nodes[node] : config.cluster)?.[name] ?? null;

/** Returns why the user cannot change settings, if so. */
export function unlessChangeable() {
  if (cluster.isDemo) return "The stories of a demo depend on its settings, so they cannot be changed.";
  if (unlessRoot()) return "Changes require the root role.";
  return cluster.state.health.level === "no_quorum"
    ? "No quorum: this is the node's own copy, and it cannot be changed."
    : "";
}

/** Applies changes of one scope. After a conflict, `seen` has the value that its error names. @param {Change[]} changes */
export async function changeConfig(changes) {
  const { node } = changes[0];
  const values = Object.fromEntries(changes.map(({ name, value }) => [name, value]));
  // The node does not recognize a repetition, which therefore conflicts with its own first attempt.
  let mayBeApplied = false;
  const isDone = (/** @type {unknown} */ error) => (mayBeApplied ||= hasCode(error, "conflict"));
  for (let isWritten = false; ; isWritten = true) {
    /** @type {Config} */
    const config = await get(PATH).catch((error) =>
      Promise.reject(mayBeApplied ? new UnknownOutcome(messageOf(error)) : error),
    );
    const current = (/** @type {Change} */ { name }) => valueIn(config, node, name);
    if (isWritten && changes.every((change) => current(change) === change.value)) return;
    const modified = changes.filter((change) => current(change) !== change.seen);
    for (const change of modified) change.seen = current(change);
    if (modified.length) {
      const states = modified.map(({ name, seen }) => `${name} is now ${seen ?? "not set"}`).join(", and ");
      throw new Error(
        `Conflict: ${states}. ${mayBeApplied ? "That may be your own change, whose reply was lost" : "Nothing was changed"}. Submit again to overwrite it.`,
      );
    }
    const json = node ? { nodes: { [node]: values } } : { cluster: values };
    const writing = write("Saving", PATH, {
      method: "PATCH",
      json,
      headers: { "If-Match": `"${config.version}"` },
      isDone,
    });
    if (await writing.catch((error) => (hasCode(error, "conflict") ? null : Promise.reject(error)))) return;
  }
}
