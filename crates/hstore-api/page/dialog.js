// Modal dialogs: forms, confirmations and details. One dialog can open another above it.
//
// Invariant: a form stays open, with its input, until its action has succeeded or the user cancels it.

import { messageOf } from "./api.js";
import { cluster } from "./cluster.js";
import { $, h, put } from "./dom.js";
import { notice } from "./notice.js";
import { plain } from "./text.js";

/**
 * `typed` is a word that the user must enter. `other` labels a second submit button.
 * @typedef {{ name: string, label: string, type?: string, value?: string, required?: boolean, options?: string[][], autocomplete?: string, onchange?: (form: HTMLFormElement) => void }} Field
 * @typedef {{ title: string, text: unknown, submit: string, fields?: Field[], other?: string, danger?: boolean, typed?: string | null }} Form
 * @typedef {Record<string, string> & { file?: File }} Values
 */

/** Everything outside of the top dialog is inert, so the progress of a write is shown within it. @param {HTMLElement} progress */
const placeProgress = (progress) =>
  ([...document.querySelectorAll("dialog[open]")].at(-1) ?? $("messages")).prepend(progress);

/** @type {(title: unknown, content: HTMLElement) => { dialog: HTMLDialogElement, close: () => void, closed: Promise<void> }} */
function open(title, content) {
  const heading = h("h2", { id: `dialog-title-${document.querySelectorAll("dialog").length}` }, title);
  const dialog = h("dialog", { "aria-labelledby": heading.id }, heading, content);
  const progress = $("progress");
  /** @type {() => void} */
  let close = () => {};
  const closed = new Promise((resolve) => {
    close = () => {
      dialog.close();
      dialog.remove();
      placeProgress(progress);
      resolve(undefined);
    };
  });
  dialog.addEventListener("close", close);
  dialog.addEventListener("click", (/** @type {{ target: Element }} */ { target }) => target.closest("a") && close());
  document.body.append(dialog);
  dialog.showModal();
  placeProgress(progress);
  return { dialog, close, closed };
}

/** Shows content until the user closes the dialog. @type {(title: unknown, content: unknown) => Promise<void>} */
export function inform(title, content) {
  const button = h("button", { type: "button", onclick: () => close() }, "Close");
  const { close, closed } = open(title, h("div", {}, content, h("div", { class: "row end" }, button)));
  button.focus({ preventScroll: true });
  return closed;
}

/** @param {Field} field */
function fieldRow({ name, label, options, value, type = "text", required, autocomplete, onchange }) {
  autocomplete ??= type === "password" ? "new-password" : "off";
  const input = options
    ? h(
        "select",
        { name, required },
        options.map(([of, word]) => h("option", { value: of }, word)),
      )
    : h("input", { name, type, required, autocomplete, autocapitalize: "off", spellcheck: "false" });
  if (value !== undefined) input.value = value;
  input.addEventListener("change", () => onchange?.(input.form));
  return h("label", {}, label, " ", input);
}

/** @type {(event: KeyboardEvent, button: HTMLButtonElement) => void} */
function onEnter(event, button) {
  if (event.key !== "Enter") return;
  const target = /** @type {HTMLInputElement} */ (event.target);
  // Browsers would open the picker of these fields.
  const isChosen = target.matches("select, [type=file]") && target.validity.valid;
  // A key that is still held from opening the dialog must not confirm it.
  if (event.repeat || isChosen) event.preventDefault();
  if (isChosen && !event.repeat) button.click();
}

/**
 * Shows a form, and returns whether `run` has accepted it. `run` may return a notice, or false to
 * leave the form open. The message of its error is shown in the form.
 * @param {Form} form
 * @param {(values: Values, isOther: boolean, signal: AbortSignal) => Promise<string | boolean | void>} run The signal is aborted when the form closes.
 * @returns {Promise<boolean>}
 */
export async function prompt({ title, text, submit, fields = [], other, danger, typed }, run) {
  const button = h("button", { class: danger ? "danger" : "primary", disabled: Boolean(typed) }, submit);
  const error = h("p", { class: "bad", role: "alert", hidden: true });
  const { id, name } = cluster.state?.cluster ?? {};
  const word = h("input", {
    autocomplete: "off",
    spellcheck: "false",
    oninput: () => (button.disabled = word.value !== typed),
  });
  const inputs = h("fieldset", {}, fields.map(fieldRow), typed && h("label", {}, `Type ${typed} to confirm`, word));
  const buttons = h("fieldset", { class: "row" }, button, other && h("button", {}, other));
  const cancel = h("button", { type: "button", onclick: () => close() }, "Cancel");
  const form = h(
    "form",
    { onsubmit, onkeydown: (/** @type {KeyboardEvent} */ event) => onEnter(event, button) },
    h("div", { class: "text" }, text),
    id && h("p", { class: "quiet" }, "Cluster ", plain(name), ` (${id})`),
    error,
    inputs,
    h("div", { class: "row end" }, cancel, buttons),
  );
  const { dialog, close, closed } = open(plain(title), form);
  const lifetime = new AbortController();
  let isAccepted = false;

  /** @param {boolean} isBusy */
  function setBusy(isBusy) {
    inputs.disabled = buttons.disabled = isBusy;
    form.ariaBusy = isBusy ? "true" : null;
    // Closing the form does not take back a request that has been sent.
    put(cancel, isBusy ? "Close" : "Cancel");
    /** @type {HTMLInputElement} */
    const first = isBusy ? cancel : (form.querySelector("input") ?? form.querySelector("select") ?? button);
    first.focus();
    // A prefix is there to be continued.
    if (!first.value.endsWith("/")) first.select?.();
  }

  /** @param {SubmitEvent} event */
  async function onsubmit(event) {
    event.preventDefault();
    const values = /** @type {Values} */ (Object.fromEntries(new FormData(form)));
    error.hidden = true;
    setBusy(true);
    try {
      const result = await run(values, event.submitter !== button, lifetime.signal);
      if (result === false) return setBusy(false);
      isAccepted = true;
      close();
      if (typeof result === "string") notice(result);
    } catch (failure) {
      if (failure === lifetime.signal.reason) return;
      if (!dialog.open) return notice(`${title}: ${messageOf(failure)}`, true);
      put(error, plain(messageOf(failure)));
      error.hidden = false;
      setBusy(false);
    }
  }

  setBusy(false);
  await closed;
  lifetime.abort();
  return isAccepted;
}

/** Returns whether the user agrees. @param {Form} question */
export const confirmed = (question) => prompt(question, async () => {});
