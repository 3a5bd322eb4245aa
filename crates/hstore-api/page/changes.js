// The list of live changes under one prefix. It has a watch only while it is open.

import { NEEDS_LEADER } from "./api.js";
import { $, h, put } from "./dom.js";
import { keyLink } from "./ranges.js";
import { bytesField, keyPath } from "./store.js";
import { listen } from "./stream.js";
import { bytesOf, clock, count, plain, toBase64 } from "./text.js";
import { suggestedPrefix } from "./tree.js";

const LINES_MAX = 100;

const box = /** @type {HTMLDetailsElement} */ ($("live-box"));
const input = /** @type {HTMLInputElement} */ ($("live-prefix"));
const [lines, warning] = [$("live"), $("live-warning")];
let watching = new AbortController();

/** @param {...unknown} content */
function addLine(...content) {
  lines.prepend(h("li", {}, content));
  lines.children[LINES_MAX]?.remove();
}

export function openChanges() {
  closeChanges();
  if (!box.open || $("view-keys").hidden) return;
  watching = new AbortController();
  let lostAt = 0;
  /** @type {import("./stream.js").Listener} */
  const listener = {
    event(name, data) {
      if (name === "open") {
        lostAt = 0;
        put(warning);
      } else if (name === "put" || name === "delete") {
        addLine(
          h("span", { class: "quiet" }, `rev ${count(data.revision)} ${name === "put" ? "set" : "deleted"} `),
          keyLink(toBase64(bytesField(data, "key"))),
        );
      }
    },
    lost({ code, message }) {
      put(warning, plain(`Not following since ${clock((lostAt ||= Date.now()))}: ${message}`));
      if (code === "compacted")
        addLine(h("span", { class: "warn" }, "Changes are missing here, because they were compacted."));
    },
  };
  // Without the header, the watch of a node that is cut off would stay open and empty.
  listen(
    `${keyPath("/watch", bytesOf(input.value))}&prefix=true&heartbeat_ms=1000`,
    watching.signal,
    listener,
    NEEDS_LEADER,
  );
}

export function closeChanges() {
  watching.abort();
  put(lines);
  put(warning);
}

input.addEventListener("change", openChanges);
box.addEventListener("toggle", () => {
  if (box.open) input.value = suggestedPrefix();
  openChanges();
});
