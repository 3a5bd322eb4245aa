// The menu of a table row. Only one is open at a time.

import { $, h, put } from "./dom.js";

/** `denied` says why the user may not choose the item. @typedef {{ label: string, run: () => unknown, danger?: boolean, denied?: string }} Item */

/** @type {{ button: HTMLElement, listeners: AbortController } | null} */
let menu = null;

const items = () => /** @type {HTMLElement[]} */ ([...$("menu").children]);

/** @param {boolean} refocuses */
function closeMenu(refocuses) {
  if (!menu) return;
  const { button, listeners } = menu;
  menu = null;
  listeners.abort();
  button.ariaExpanded = "false";
  if (refocuses) button.focus();
  $("menu").hidden = true;
}

/** @param {KeyboardEvent} event */
function onKey(event) {
  const at = items().findIndex((item) => item === document.activeElement);
  const next = { ArrowDown: (at + 1) % items().length, ArrowUp: Math.max(at, 0) - 1, Home: 0, End: -1 }[event.key];
  if (next !== undefined) {
    event.preventDefault();
    items().at(next)?.focus();
  } else if (event.key === "Escape" || event.key === "Tab") closeMenu(true);
}

/** @param {Item} item */
function itemButton({ label, run, danger, denied }) {
  const onclick = () => {
    if (denied) return;
    closeMenu(true);
    run();
  };
  const attributes = {
    type: "button",
    role: "menuitem",
    tabindex: -1,
    class: danger && !denied && "danger",
    "aria-disabled": Boolean(denied) && "true",
    onclick,
  };
  return h("button", attributes, label, denied ? h("small", {}, ` ${denied}`) : null);
}

/** @type {(button: HTMLElement, content: Item[], focused: number) => void} */
function openMenu(button, content, focused) {
  closeMenu(false);
  const list = $("menu");
  put(list, content.map(itemButton));
  list.ariaLabel = button.ariaLabel;
  list.hidden = false;
  // The menu is outside of the table, whose scroll container would clip it.
  const box = button.getBoundingClientRect();
  const opensUpwards = box.bottom + list.offsetHeight + 8 > innerHeight && box.top > list.offsetHeight;
  list.style.top = `${scrollY + (opensUpwards ? box.top - list.offsetHeight - 4 : box.bottom + 4)}px`;
  list.style.left = `${scrollX + Math.max(4, box.right - list.offsetWidth)}px`;
  button.ariaExpanded = "true";
  menu = { button, listeners: new AbortController() };
  const options = { signal: menu.listeners.signal };
  addEventListener("keydown", onKey, options);
  addEventListener(
    "pointerdown",
    ({ target }) => [list, button].some((part) => part.contains(/** @type {Node} */ (target))) || closeMenu(false),
    options,
  );
  for (const name of ["resize", "hashchange"]) addEventListener(name, () => closeMenu(false), options);
  items().at(focused)?.focus();
}

/** Returns a button that calls `content` each time that it opens its menu. @type {(label: string, content: () => Item[]) => HTMLElement} */
export function menuButton(label, content) {
  const button = h(
    "button",
    { type: "button", class: "menu-button", "aria-label": label, "aria-haspopup": "menu", "aria-expanded": "false" },
    "⋯",
  );
  button.addEventListener("click", () => (menu?.button === button ? closeMenu(true) : openMenu(button, content(), 0)));
  button.addEventListener("keydown", (/** @type {KeyboardEvent} */ event) => {
    if (event.key !== "ArrowDown" && event.key !== "ArrowUp") return;
    event.preventDefault();
    event.stopPropagation();
    openMenu(button, content(), event.key === "ArrowUp" ? -1 : 0);
  });
  return button;
}
