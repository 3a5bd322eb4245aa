// The view of the settings: what is set, and what is in effect on the node that serves the page.

import { cluster, follow } from "./cluster.js";
import { changeConfig, localConfig, unlessChangeable, valueIn } from "./config.js";
import { prompt } from "./dialog.js";
import { h } from "./dom.js";
import { count, plain } from "./text.js";
import { button, hint, view } from "./view.js";

/** @typedef {import("./config.js").Config} Config */

/** @type {(config: Config, name: string) => Promise<boolean>} */
function change(config, name) {
  const { value, changes_for: scope } = config.effective.settings[name];
  const members = scope === "cluster" ? [] : cluster.state.members.map((row) => row.name);
  const nodes = scope === "node" ? members : ["", ...members];
  const changes = nodes.map((node) => ({
    node,
    name,
    seen: valueIn(config, node, name),
    value: /** @type {string | null} */ (null),
  }));
  const changeOf = (/** @type {string} */ node) => changes[nodes.indexOf(node)];
  const shown = (/** @type {string} */ node) => changeOf(node).seen ?? config.cluster[name] ?? value;
  let suggestion = shown(nodes[0]);

  /** Shows the value of the chosen scope, unless the user has typed one. @param {HTMLFormElement} form */
  function onchange(form) {
    const isUntouched = form.value.value === suggestion;
    suggestion = shown(form.node.value);
    if (isUntouched) form.value.value = suggestion;
  }

  const options = changes.map(({ node, seen }) => [
    node,
    `${node || "whole cluster"} (${seen === null ? "not set" : `now ${seen}`})`,
  ]);
  const fields = [
    { name: "node", label: "Scope", options, onchange },
    { name: "value", label: "New value", value: suggestion },
  ];
  return prompt(
    { title: `Change ${name}`, text: `${config.descriptions[name]}.`, submit: "Set", other: "Unset", fields },
    async (values, unsets) => {
      await changeConfig([Object.assign(changeOf(values.node), { value: unsets ? null : values.value })]);
      return `${unsets ? "Unset" : "Updated"} ${name}.`;
    },
  );
}

/** @type {(config: Config, name: string) => HTMLElement} */
function row(config, name) {
  const { value, origin, changes_for: scope } = config.effective.settings[name];
  const overrides = Object.entries(config.nodes).filter(([, values]) => name in values);
  const attributes = { disabled: Boolean(unlessChangeable()), "aria-label": `Change ${name}` };
  return h(
    "tr",
    {},
    h("th", { scope: "row" }, name),
    h("td", {}, name in config.cluster ? plain(config.cluster[name]) : "–"),
    h(
      "td",
      {},
      overrides.length ? overrides.map(([node, values]) => h("div", {}, plain(node), ": ", plain(values[name]))) : "–",
    ),
    h("td", {}, plain(value), h("span", { class: "quiet" }, ` (${origin})`)),
    h(
      "td",
      {},
      scope
        ? button("Change", () => change(config, name), attributes)
        : h("span", { class: "quiet" }, "requires restart"),
    ),
    h("td", { class: "quiet description" }, config.descriptions[name]),
  );
}

export const settings = view("settings", "Settings", async (signal) => {
  const config = await localConfig(signal);
  const { node, settings: effective } = config.effective;
  const isFixed = (/** @type {string} */ name) => Number(!effective[name].changes_for);
  const names = Object.keys(effective).sort((a, b) => isFixed(a) - isFixed(b) || a.localeCompare(b));
  const columns = ["Setting", "Cluster value", "Node overrides", `Effective on ${node}`, "Change", "Description"];
  const table = h(
    "table",
    {},
    h(
      "thead",
      {},
      h(
        "tr",
        {},
        columns.map((name) => h("th", { scope: "col" }, name)),
      ),
    ),
    h(
      "tbody",
      {},
      names.map((name) => row(config, name)),
    ),
  );
  return [
    h(
      "div",
      { class: "card", id: "settings" },
      h("p", { class: "warn" }, unlessChangeable()),
      hint(
        `Version ${count(config.version)}. Precedence, highest first: node override, cluster value, startup options.`,
      ),
      h("div", { class: "scroll", tabindex: 0, role: "region", "aria-label": "Settings" }, table),
    ),
  ];
});

let version = 0;
follow(() => {
  if (cluster.state.settings !== version) settings.refresh();
  version = cluster.state.settings;
});
