// The state and the settings of the continuous backup, and snapshot files.

import { saveSnapshot } from "./actions.js";
import { get } from "./api.js";
import { changeConfig, localConfig, unlessChangeable, valueIn } from "./config.js";
import { prompt } from "./dialog.js";
import { h } from "./dom.js";
import { BACKUP_AGE_MS_MAX } from "./health.js";
import { caller } from "./login.js";
import { count, duration, plain } from "./text.js";
import { button, card, hint, view } from "./view.js";

/**
 * @typedef {{ target: string | null, restorable: boolean, age_ms: number, archived_index: number, error: string | null, gap: string | null, warnings: string[] }} Status
 * @typedef {import("./config.js").Config} Config
 */

const SETTINGS = { backup: "Location", "backup-retention": "Retention", "backup-recipients": "Encryption keys" };

/** @param {Config} config */
function configure(config) {
  const fields = Object.entries(SETTINGS).map(([name, label]) => ({ name, label, value: config.effective.settings[name].value, required: true }));
  const text = "The location is an absolute path or an S3 URL that every voter can reach. The keys are age public keys. Either can be off.";
  const all = fields.map(({ name }) => ({ node: "", name, seen: valueIn(config, "", name), value: "" }));
  return prompt({ title: "Configure the continuous backup", text, submit: "Save", fields }, async (values) => {
    const changes = all.filter(({ name }, at) => values[name] !== fields[at].value);
    if (!changes.length) return;
    await changeConfig(changes.map((change) => Object.assign(change, { value: values[change.name].trim() })));
    return "Updated the backup settings.";
  });
}

/** @type {(name: string, value: string | null, kind?: string) => HTMLElement | null} */
const fact = (name, value, kind) => (value ? h("div", {}, h("dt", {}, name), h("dd", { class: kind }, plain(value))) : null);

/** @type {(status: Status, location: string) => (HTMLElement | null)[]} */
function state({ target, restorable, age_ms, archived_index, error, gap, warnings }, location) {
  if (location === "off") return [fact("State", "off", "warn")];
  if (target === null) return [fact("State", "starting", "warn")];
  const problem = error ? "failing" : !restorable ? "not restorable yet" : age_ms > BACKUP_AGE_MS_MAX && "behind";
  return [
    problem ? fact("State", `✕ ${problem}`, "bad") : fact("State", "✓ up to date", "good"),
    fact("Age", duration(age_ms)),
    fact("Archived log index", count(archived_index)),
    fact("Error", error, "bad"),
    fact("Gap", gap, "warn"),
    ...warnings.map((warning) => fact("Warning", warning, "warn")),
  ];
}

export const backups = view("backups", "Backups", async (signal) => {
  // Neither request needs a quorum.
  /** @type {[Status, Config]} */
  const [status, config] = await Promise.all([get("/cluster/backup", { signal }), localConfig(signal)]);
  const { settings } = config.effective;
  return [
    card("Continuous backup", button("Configure", () => configure(config), { disabled: Boolean(unlessChangeable()) }), hint(unlessChangeable()),
      h("dl", { class: "details" }, state(status, settings.backup.value), Object.entries(SETTINGS).map(([name, label]) => fact(label, settings[name].value)))),
    card("Snapshot file", caller.may_back_up && button("Save snapshot", saveSnapshot),
      hint(caller.may_back_up ? "A full copy of the store at one revision." : "Saving a snapshot requires the root or hstore:backup role.")),
    card("Restoring", null,
      hint("A restore creates a new cluster, so it runs on the command line. The first command lists the revisions and times that can be restored."),
      h("pre", { class: "value" }, "hstore-server backup list LOCATION\nhstore-server backup verify LOCATION\nhstore-server restore LOCATION_OR_FILE")),
  ];
});
