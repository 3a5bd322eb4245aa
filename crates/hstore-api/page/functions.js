// The WebAssembly change functions.

import { get, NEEDS_LEADER } from "./api.js";
import { confirmed, prompt } from "./dialog.js";
import { h } from "./dom.js";
import { table } from "./list.js";
import { caller } from "./login.js";
import { menuButton } from "./menu.js";
import { plain, size } from "./text.js";
import { button, card, destructive, hint, requireUnchanged, view } from "./view.js";
import { write } from "./write.js";

/** @typedef {{ name: string, module_bytes: number, sha256: string }} Module */

/** @param {string} name */
const path = (name) => `/functions/${encodeURIComponent(name)}`;

/** @type {(signal?: AbortSignal) => Promise<Module[]>} */
const list = async (signal) => (await get("/functions", { signal, headers: NEEDS_LEADER })).functions;

/** @param {string} name */
const hashOf = async (name) => (await list()).find((known) => known.name === name)?.sha256;

function add() {
  const fields = [
    { name: "name", label: "Name", required: true },
    { name: "file", label: "Module", type: "file", required: true },
  ];
  return prompt(
    { title: "Add a function", text: "Choose a compiled WebAssembly module (.wasm).", submit: "Add", fields },
    async ({ name, file }) => {
      const replaced = await hashOf(name);
      if (replaced) {
        if (
          !(await confirmed({
            title: `Replace ${name}?`,
            text: "Its callers will use the new module at once.",
            submit: "Replace",
            danger: true,
          }))
        )
          return false;
        requireUnchanged(name, replaced, await hashOf(name));
      }
      await write("Uploading", path(name), {
        method: "PUT",
        body: file,
        headers: { "Content-Type": "application/wasm" },
      });
      return `Added the function ${name}.`;
    },
  );
}

/** @param {Module} module */
async function remove({ name, sha256 }) {
  requireUnchanged(name, sha256, await hashOf(name));
  await write("Removing", path(name), { method: "DELETE", isDone: ({ code }) => code === "invalid_argument" });
}

/** @param {Module} module */
const actions = (module) =>
  menuButton(`Actions for the function ${module.name}`, () => [
    destructive("Remove", `the function ${module.name}`, "Calls to it will fail. Stored values do not change.", () =>
      remove(module),
    ),
  ]);

export const functions = view("functions", "Change functions", async (signal) => {
  const isAdmin = caller.may_administer;
  const rows = (await list(signal)).map((module) => [
    plain(module.name),
    size(module.module_bytes),
    h("code", {}, module.sha256),
    isAdmin && actions(module),
  ]);
  return [
    card(
      "WebAssembly functions",
      isAdmin && button("Add a function", add),
      rows.length ? table("functions", ["Name", "Size", "SHA-256", "Actions"], rows) : hint("No functions."),
      !isAdmin && hint("Adding and removing functions requires the root role."),
    ),
    card(
      "Calling a function",
      null,
      h("pre", { class: "value" }, "hstore-cli change KEY FUNCTION [ARG]"),
      hint(
        "This changes the key's value atomically. The built-in functions need no module: increment, decrement, min, max, append, set-if-absent, merge-patch and json-patch.",
      ),
    ),
  ];
});
