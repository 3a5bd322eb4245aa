// The list of live changes under one prefix. It has a watch only while it is open.

import { listen } from "./api.js";
import { $, h, put } from "./dom.js";
import { keyLink } from "./ranges.js";
import { prefixOf, readableSpans } from "./spans.js";
import { bytesField } from "./store.js";
import { bytesOf, count, inPath, textOf, toBase64 } from "./text.js";
import { currentPrefix } from "./tree.js";
import { failure } from "./view.js";

const LINES_MAX = 100;

const box = /** @type {HTMLDetailsElement} */ ($("live-box"));
const input = /** @type {HTMLInputElement} */ ($("live-prefix"));
const [lines, warning] = [$("live"), $("live-warning")];
let watching = new AbortController();

export function openChanges() {
  closeChanges();
  if (!box.open || $("view-keys").hidden) return;
  watching = new AbortController();
  listen(`/watch/${inPath(bytesOf(input.value))}?prefix=true`, watching.signal, {
    open: () => put(warning),
    lost: (/** @type {Error} */ error) => put(warning, failure(error)),
    /** @type {(name: string, data: { revision: number }) => void} */
    event(name, data) {
      if (name !== "put" && name !== "delete") return;
      lines.prepend(h("li", {}, h("span", { class: "quiet" }, `rev ${count(data.revision)} ${name === "put" ? "set" : "deleted"} `), keyLink(toBase64(bytesField(data, "key")))));
      lines.children[LINES_MAX]?.remove();
    },
  });
}

export function closeChanges() {
  watching.abort();
  put(lines);
}

input.addEventListener("change", openChanges);
box.addEventListener("toggle", async () => {
  // If the permissions cannot be read, the watch reports the cause.
  if (box.open) input.value = currentPrefix || (textOf((await readableSpans().catch(() => [])).map(prefixOf).find(Boolean)) ?? "");
  openChanges();
});
