// The frame of the views that load on demand: refreshing, errors, focus and forms.

import { get } from "./api.js";
import { answered, confirmed, notice } from "./dialog.js";
import { $, h, put, say } from "./dom.js";
import { clock, plain } from "./text.js";

/**
 * @typedef {{ user: string | null, auth_enabled: boolean, may_administer: boolean, may_back_up: boolean }} Caller
 * @typedef {{ caller: Caller, signal: AbortSignal }} Context
 * @typedef {{ name: string, label: string, type?: string, value?: string, required?: boolean, options?: string[][] }} Field
 * @typedef {{ title: string, text: string, submit: string, fields: Field[] }} Form
 */

/** Reloads the open view. */
export let refresh = async () => {};

/** @param {unknown} error */
export const messageOf = (error) => (error instanceof Error ? error.message : String(error));

/** @param {unknown} error */
export const failure = (error) => h("p", { class: "bad", role: "alert" }, plain(messageOf(error)));

/** @param {...unknown} content */
export const hint = (...content) => h("p", { class: "quiet" }, content);

/** @type {(label: string, onclick: () => unknown) => HTMLButtonElement} */
export const button = (label, onclick) => h("button", { type: "button", onclick }, label);

/** @type {(title: string, actions: unknown, ...content: unknown[]) => HTMLElement} */
export const card = (title, actions, ...content) =>
  h("div", { class: "card" }, h("div", { class: "row wrap" }, h("h3", { class: "push" }, title), actions), content);

/** @param {Element} element */
const labelOf = (element) => element.getAttribute("aria-label") ?? element.textContent;

/**
 * Returns a view that shows the result of `render` in the section `view-NAME`. It never polls.
 * @param {string} name
 * @param {string} title
 * @param {(context: Context) => Promise<unknown[]>} render
 */
export function view(name, title, render) {
  /** @type {AbortController | null} */
  let loading = null;
  const status = h("span", { class: "quiet", role: "status" });
  /** @type {HTMLElement} */
  const body = h("div", { class: "stack", tabindex: -1 });

  async function load() {
    loading?.abort();
    const { signal } = (loading = new AbortController());
    body.setAttribute("aria-busy", "true");
    say(status, "Loading…");
    const content = await get("/cluster/whoami", { signal }).then((caller) => render({ caller, signal })).catch(failure);
    if (signal.aborted) return;
    const focused = body.contains(document.activeElement) && document.activeElement;
    put(body, content);
    if (focused) ([...body.querySelectorAll("button")].find((other) => labelOf(other) === labelOf(focused)) ?? body).focus();
    body.removeAttribute("aria-busy");
    say(status, `as of ${clock(Date.now())}`);
  }

  $("main")?.append(h("section", { id: `view-${name}`, class: "managed", "aria-label": title, hidden: true },
    h("div", { class: "row wrap" }, h("h2", { class: "push" }, title), status, button("Refresh", load)), body));
  return {
    open() {
      refresh = load;
      load();
    },
    close() {
      loading?.abort();
      refresh = async () => {};
      // The next user may not be allowed to see this.
      put(body);
    },
  };
}

/**
 * Shows a form until `run` accepts its values or the user cancels. `run` returns the notice of a change.
 * @param {Form} form
 * @param {(values: Record<string, string> & { file?: File }) => Promise<string | void>} run
 */
export async function prompt({ title, text, submit, fields }, run) {
  let error = "";
  for (;;) {
    const values = await answered({ title, text, fields, error, buttons: [["yes", submit]] });
    if (!values) return;
    try {
      const done = await run(values);
      if (!done) return;
      notice(done);
      return await refresh();
    } catch (refused) {
      error = messageOf(refused);
      fields = fields.map((field) => (field.type ? field : { ...field, value: values[field.name] }));
    }
  }
}

/**
 * Returns a menu item that calls `run` after a confirmation.
 * @param {string} label
 * @param {string} subject
 * @param {string} text
 * @param {() => Promise<unknown>} run
 */
export const destructive = (label, subject, text, run) => ({
  label,
  danger: true,
  async run() {
    const title = `${label} ${subject}`;
    if (!(await confirmed({ title: `${title}?`, text, yes: label, danger: true, typed: null }))) return;
    await run().then(() => notice(`${title}: done`), (error) => notice(`${title}: ${messageOf(error)}`, true));
    await refresh();
  },
});
