// The frame of the views that load on demand, and the parts that views share.

import { messageOf } from "./api.js";
import { confirmed } from "./dialog.js";
import { $, h, put, say } from "./dom.js";
import { ONCE, poller } from "./poll.js";
import { clock, plain } from "./text.js";
import { report } from "./write.js";

/** @param {unknown} error */
export const failure = (error) => h("p", { class: "bad", role: "alert" }, plain(messageOf(error)));

/** @param {...unknown} content */
export const hint = (...content) => h("p", { class: "quiet" }, content);

/** @type {(label: string, onclick: () => unknown, attributes?: object) => HTMLButtonElement} */
export const button = (label, onclick, attributes) => h("button", { type: "button", onclick, ...attributes }, label);

/** @type {(title: string, actions: unknown, ...content: unknown[]) => HTMLElement} */
export const card = (title, actions, ...content) =>
  h("div", { class: "card" }, h("div", { class: "row wrap" }, h("h3", { class: "push" }, title), actions), content);

/** Replaces the content of an element. The focus stays on the control with the same label. @type {(parent: HTMLElement, content: unknown, fallback?: HTMLElement) => void} */
export function redraw(parent, content, fallback = parent) {
  const controls = () => /** @type {HTMLElement[]} */ ([...parent.querySelectorAll("a, button, input, pre")]);
  const labelOf = (/** @type {Element} */ control) => control.ariaLabel ?? control.textContent;
  const focused = controls().find((control) => control === document.activeElement);
  put(parent, content);
  if (focused)
    (controls().find((control) => labelOf(control) === labelOf(focused)) ?? fallback).focus({ preventScroll: true });
}

/**
 * Returns a view that shows the result of `render` in the section `view-NAME`. It loads again after a
 * failure, a write, and a change of the connection or the cluster's health.
 * @param {string} name
 * @param {string} title
 * @param {(signal: AbortSignal) => Promise<unknown[]>} render
 */
export function view(name, title, render) {
  const status = h("span", { class: "quiet", role: "status" });
  const warning = h("p", { class: "warn", role: "status" });
  const body = h("div", { class: "stack", tabindex: -1 });
  const polling = poller(warning, async (signal) => {
    body.ariaBusy = "true";
    const content = await render(signal).finally(() => signal.aborted || (body.ariaBusy = null));
    signal.throwIfAborted();
    redraw(body, content);
    say(status, `as of ${clock(Date.now())}`);
    return ONCE;
  });
  const heading = h(
    "div",
    { class: "row wrap" },
    h("h2", { class: "push" }, title),
    status,
    button("Refresh", polling.restart),
  );
  $("main").append(
    h("section", { id: `view-${name}`, class: "managed", "aria-label": title, hidden: true }, heading, warning, body),
  );
  return {
    open() {
      say(status, "not loaded yet");
      polling.restart();
    },
    close() {
      polling.stop();
      put(body);
    },
    refresh: polling.refresh,
  };
}

/**
 * Returns a menu item that calls `run` after a confirmation.
 * @type {(label: string, subject: string, text: string, run: () => Promise<unknown>, denied?: string) => import("./menu.js").Item}
 */
export const destructive = (label, subject, text, run, denied) => ({
  label,
  danger: true,
  denied,
  async run() {
    const title = `${label} ${subject}`;
    if (await confirmed({ title: `${title}?`, text, submit: label, danger: true }))
      await report(run(), `${title}: done`, `${title}: not done`);
  },
});

/** Guards the change of something that has no version, by reading it again. @type {(subject: string, seen: unknown, current: unknown) => void} */
export function requireUnchanged(subject, seen, current) {
  if (JSON.stringify(seen) === JSON.stringify(current)) return;
  throw new Error(`${subject} was changed since this view was loaded. Refresh it, and check the change.`);
}
