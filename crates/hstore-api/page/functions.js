// The WebAssembly change functions.

import { ask, get } from "./api.js";
import { confirmed, menuButton } from "./dialog.js";
import { h } from "./dom.js";
import { table } from "./list.js";
import { plain, size } from "./text.js";
import { button, card, destructive, hint, prompt, view } from "./view.js";

/** @typedef {{ name: string, module_bytes: number, sha256: string }} Module */

/** @param {string} name */
const path = (name) => `/functions/${encodeURIComponent(name)}`;

/** @type {(signal?: AbortSignal) => Promise<Module[]>} */
const list = async (signal) => (await get("/functions", { signal })).functions;

function add() {
  const fields = [{ name: "name", label: "Name", required: true }, { name: "file", label: "Module", type: "file", required: true }];
  return prompt({ title: "Add a function", text: "Choose a compiled WebAssembly module (.wasm).", submit: "Add", fields }, async ({ name, file }) => {
    const question = { title: `Replace ${name}?`, text: "Its callers will use the new module at once.", yes: "Replace", danger: true, typed: null };
    if ((await list()).some((known) => known.name === name) && !(await confirmed(question))) return;
    await ask(path(name), { method: "PUT", body: file, headers: { "Content-Type": "application/wasm" } });
    return `Added the function ${name}.`;
  });
}

/** @param {string} name */
const actions = (name) => menuButton(`Actions for the function ${name}`, () =>
  [destructive("Remove", `the function ${name}`, "Calls to it will fail. Stored values do not change.", () => ask(path(name), { method: "DELETE" }))]);

export const functions = view("functions", "Change functions", async ({ caller: { may_administer: isAdmin }, signal }) => {
  const rows = (await list(signal)).map(({ name, module_bytes, sha256 }) => [plain(name), size(module_bytes), h("code", {}, sha256), isAdmin && actions(name)]);
  return [
    card("WebAssembly functions", isAdmin && button("Add a function", add),
      rows.length ? table("functions", ["Name", "Size", "SHA-256", "Actions"], rows) : hint("No functions."),
      !isAdmin && hint("Adding and removing functions requires the root role.")),
    card("Calling a function", null,
      h("pre", { class: "value" }, "hstore-cli change KEY FUNCTION [ARG]"),
      hint("This changes the key's value atomically. The built-in functions need no module: increment, decrement, min, max, append, set-if-absent, merge-patch and json-patch.")),
  ];
});
