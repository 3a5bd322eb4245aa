// The messages at the top of the page: what is in progress, and how it has ended.

import { $, h, put } from "./dom.js";
import { plain } from "./text.js";

const SHOWN_MS = 8000;

let timer = 0;

/** Shows a message for a while. A bad one stays until it is dismissed or the view changes. @type {(text: string, isBad?: boolean) => void} */
export function notice(text, isBad = false) {
  clearTimeout(timer);
  $("notice-bar").hidden = !text;
  $("notice-bar").classList.toggle("bad", isBad);
  put($("notice"), text && plain(text));
  if (text && !isBad) timer = window.setTimeout(() => notice(""), SHOWN_MS);
}

/** Shows a line of progress until `end` is called. @param {string} text */
export function progress(text) {
  const line = h("div", { class: "row wrap" }, h("span", { class: "push" }, plain(text)));
  $("progress").append(line);
  return {
    /** @type {(text: string, control: HTMLElement) => void} */
    warn(text, control) {
      line.classList.add("warn");
      put(line, h("span", { class: "push" }, plain(text)), control);
    },
    end: () => line.remove(),
  };
}

$("dismiss-notice").addEventListener("click", () => notice(""));
