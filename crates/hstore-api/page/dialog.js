// Questions before something happens, the form to sign in, and what came of it.

import { cluster } from "./cluster.js";
import { $, h, put } from "./dom.js";
import { plain } from "./text.js";

let timer;

/** Says what happened, for a while; a refusal stays until the next word. */
export function notice(text, bad = false) {
  const place = $("notice");
  clearTimeout(timer);
  place.hidden = !text;
  place.className = bad ? "bad" : "";
  put(place, text && plain(text));
  if (!bad) timer = setTimeout(() => (place.hidden = true), 8000);
}

let queue = Promise.resolve();

/** Not a submit button, because Enter presses the first of those. */
const cancel = () => h("button", { type: "button", onclick: () => $("dialog").close("") }, "Cancel");

const submitButton = () => $("dialog").querySelector("button:not([type])");

$("dialog").addEventListener("keydown", (event) => {
  if (event.key !== "Enter") return;
  const { target, repeat } = event;
  // Browsers would open the picker of these fields.
  const isChosen = target.matches("select, [type=file]") && target.validity.valid;
  // A key that is still held from opening the dialog must not confirm it.
  if (repeat || isChosen || target.type === "search") event.preventDefault();
  if (isChosen && !repeat) submitButton().click();
});
$("dialog").addEventListener("click", ({ target }) => target.closest("a") && $("dialog").close(""));

/** Shows the dialog with this content; what it was closed with. One after the other. */
function shown(...content) {
  const turn = queue.then(() => new Promise((resolve) => {
    const dialog = $("dialog");
    const form = dialog.querySelector("form");
    put(form, ...content);
    dialog.returnValue = "";
    dialog.addEventListener("close", () => resolve(dialog.returnValue), { once: true });
    dialog.showModal();
    const first = form.querySelector("input") || form.querySelector("select") || submitButton();
    first.focus();
    // A prefix is there to be continued.
    if (!first.value.endsWith("/")) first.select?.();
  }));
  queue = turn.catch(() => {});
  return turn;
}

/** Whether whoever sits there wants it. */
export async function confirmed({ title, text, yes, danger, typed }) {
  const go = h("button", { value: "yes", class: danger ? "danger" : "primary" }, yes);
  const rows = [h("h2", { id: "dialog-title" }, plain(title)), h("p", {}, text)];
  const { id, name } = cluster.state?.cluster ?? {};
  if (id) rows.push(h("p", { class: "quiet" }, "Cluster ", plain(name), ` (${id})`));
  if (typed) {
    go.disabled = true;
    const input = h("input", { type: "text", autocomplete: "off", spellcheck: "false", oninput: () => (go.disabled = input.value !== typed) });
    rows.push(h("label", {}, `Type ${typed} to confirm`, input));
  }
  rows.push(h("div", { class: "row end" }, cancel(), go));
  if ((await shown(...rows)) !== "yes") return false;
  if (!id || id === cluster.state?.cluster.id) return true;
  notice("Nothing was done, because another cluster now responds at this address.", true);
  return false;
}

/** Shows content until the user closes the dialog. */
export const inform = (title, content) =>
  shown(h("div", { class: "row" }, h("h2", { id: "dialog-title" }, title), h("span", { class: "push" }), h("button", { value: "" }, "Close")), content);

/** What was filled in, with the button that was pressed; null when nothing is to happen. */
export async function answered({ title, text, fields, buttons, error = "" }) {
  const inputs = fields.map(({ name, label, options, value, type = "text", required }) => {
    const input = options
      ? h("select", { required }, options.map(([of, word]) => h("option", { value: of }, word)))
      : h("input", { type, required, autocomplete: type === "password" ? "new-password" : "off", autocapitalize: "off", spellcheck: "false" });
    if (value !== undefined) input.value = value;
    return { name, input, row: h("label", {}, label, " ", input) };
  });
  const button = await shown(
    h("h2", { id: "dialog-title" }, plain(title)),
    h("p", {}, text),
    error && h("p", { class: "bad", role: "alert" }, plain(error)),
    inputs.map(({ row }) => row),
    h("div", { class: "row end" }, cancel(), buttons.map(([value, word], at) => h("button", { value, class: at ? null : "primary" }, word))),
  );
  const values = inputs.map(({ name, input }) => [name, input.files?.[0] ?? input.value]);
  for (const { input } of inputs) if (input.type === "password") input.value = "";
  return button ? Object.fromEntries([["button", button], ...values]) : null;
}

/** A name and a password; null when nobody wants to say. */
export async function credentials(why) {
  const name = h("input", { type: "text", name: "user", autocomplete: "username", required: true });
  const password = h("input", { type: "password", name: "password", autocomplete: "current-password" });
  const told = await shown(
    h("h2", { id: "dialog-title" }, "Sign in"),
    h("p", { class: why.bad ? "bad" : "quiet" }, why.text),
    h("label", {}, "User", name),
    h("label", {}, "Password", password),
    h("div", { class: "row end" }, cancel(), h("button", { value: "yes", class: "primary" }, "Sign in")),
  );
  const given = told === "yes" ? { name: name.value, password: password.value } : null;
  password.value = "";
  return given;
}

/** The open menu: { button, listeners }. */
let menu = null;

function closeMenu(refocus) {
  if (!menu) return;
  const { button, listeners } = menu;
  menu = null;
  listeners.abort();
  button.setAttribute("aria-expanded", "false");
  if (refocus) button.focus();
  $("menu").hidden = true;
}

function menuKey(event) {
  const items = [...$("menu").children];
  const at = items.indexOf(document.activeElement);
  const next = { ArrowDown: (at + 1) % items.length, ArrowUp: Math.max(at, 0) - 1, Home: 0, End: -1 }[event.key];
  if (next !== undefined) {
    event.preventDefault();
    items.at(next).focus();
  } else if (event.key === "Escape" || event.key === "Tab") closeMenu(true);
}

function openMenu(button, items, focused) {
  closeMenu(false);
  const list = $("menu");
  put(list, items.map(({ label, danger, run }) =>
    h("button", { type: "button", role: "menuitem", tabindex: -1, class: danger ? "danger" : null, onclick: () => { closeMenu(true); run(); } }, label)));
  list.setAttribute("aria-label", button.getAttribute("aria-label"));
  list.hidden = false;
  // The menu is outside of the table, whose scroll container would clip it.
  const box = button.getBoundingClientRect();
  const upwards = box.bottom + list.offsetHeight + 8 > innerHeight && box.top > list.offsetHeight;
  list.style.top = `${scrollY + (upwards ? box.top - list.offsetHeight - 4 : box.bottom + 4)}px`;
  list.style.left = `${scrollX + Math.max(4, box.right - list.offsetWidth)}px`;
  button.setAttribute("aria-expanded", "true");
  menu = { button, listeners: new AbortController() };
  const options = { signal: menu.listeners.signal };
  addEventListener("keydown", menuKey, options);
  addEventListener("pointerdown", ({ target }) => list.contains(target) || button.contains(target) || closeMenu(false), options);
  for (const name of ["resize", "hashchange"]) addEventListener(name, () => closeMenu(false), options);
  [...list.children].at(focused).focus();
}

/** A button that opens a menu. `items()` returns [{ label, danger, run }] each time it opens. */
export function menuButton(label, items) {
  const button = h("button", { type: "button", class: "menu-button", "aria-label": label, "aria-haspopup": "menu", "aria-expanded": "false" }, "⋯");
  button.addEventListener("click", () => (menu?.button === button ? closeMenu(true) : openMenu(button, items(), 0)));
  button.addEventListener("keydown", (event) => {
    if (event.key !== "ArrowDown" && event.key !== "ArrowUp") return;
    event.preventDefault();
    event.stopPropagation();
    openMenu(button, items(), event.key === "ArrowUp" ? -1 : 0);
  });
  return button;
}
