// Tables, and lists that load and show one page of their items at a time.

import { h, put, say } from "./dom.js";
import { count } from "./text.js";
import { failure, hint } from "./view.js";

const PAGE_ROWS = 20;
const CELL_ITEMS = 5;

/** With the event stream, this stays below a browser's six connections to a host. */
const REQUESTS_MAX = 4;

/** The filter and page of each list, which outlast a refresh. @type {Map<string, { filter: string, page: number }>} */
const positions = new Map();

/**
 * Maps items with a few calls at a time.
 * @template T, R
 * @param {T[]} items
 * @param {(item: T) => Promise<R>} load
 */
export async function mapLimited(items, load) {
  /** @type {R[]} */
  const results = [];
  const queue = items.entries();
  await Promise.all(Array.from({ length: REQUESTS_MAX }, async () => {
    for (const [index, item] of queue) results[index] = await load(item);
  }));
  return results;
}

/**
 * Shows the first few items, one below the other.
 * @template T
 * @param {T[]} items
 * @param {(item: T) => unknown} render
 */
export const firstFew = (items, render) => h("div", {},
  items.length ? items.slice(0, CELL_ITEMS).map((item) => h("div", {}, render(item))) : hint("none"),
  items.length > CELL_ITEMS && hint(`and ${count(items.length - CELL_ITEMS)} more`));

/** @type {(label: string, columns: string[], rows: unknown[][]) => HTMLElement} */
export const table = (label, columns, rows) => h("table", { class: "list", "aria-label": label },
  h("thead", {}, h("tr", {}, columns.map((name) => h("th", { scope: "col", "data-column": name }, name)))),
  h("tbody", {}, rows.map((cells) => h("tr", {}, cells.map((cell, at) => h("td", { "data-column": columns[at] }, cell))))));

/**
 * Returns a list once its first page has loaded. `row` returns the cells after the item's name.
 * @template T
 * @param {{ label: string, columns: string[], items: T[], text: (item: T) => string, name: (item: T) => unknown, row?: (item: T) => Promise<unknown[]> }} list
 */
export async function pagedList({ label, columns, items, text, name, row = async () => [] }) {
  if (!items.length) return hint(`No ${label}.`);
  const isLong = items.length > PAGE_ROWS;
  const position = (isLong && positions.get(label)) || { filter: "", page: 0 };
  positions.set(label, position);
  const [body, range] = [h("div", {}), h("span", { class: "quiet push", role: "status" })];
  const filter = h("input", { type: "search", value: position.filter, placeholder: "Filter", "aria-label": `Filter ${label}`, oninput: () => draw(0) });
  const [previous, next] = ["Previous", "Next"].map((word, at) =>
    h("button", { type: "button", "aria-label": `${word} ${label}`, onclick: () => draw(position.page + (at ? 1 : -1)) }, word));
  let latest = 0;

  /** @param {number} page */
  async function draw(page) {
    const turn = (latest += 1);
    const wanted = filter.value.trim().toLowerCase();
    const matches = wanted ? items.filter((item) => text(item).toLowerCase().includes(wanted)) : items;
    position.filter = filter.value;
    position.page = Math.max(0, Math.min(page, Math.ceil(matches.length / PAGE_ROWS) - 1));
    const first = position.page * PAGE_ROWS;
    const rows = await mapLimited(matches.slice(first, first + PAGE_ROWS), async (item) =>
      (turn === latest ? [name(item), ...(await row(item).catch((error) => [failure(error)]))] : []));
    if (turn !== latest) return;
    put(body, table(label, columns, rows));
    say(range, rows.length ? `${count(first + 1)}–${count(first + rows.length)} of ${count(matches.length)}` : "No matches");
    // Unlike `disabled`, this keeps the focus on the button.
    previous.setAttribute("aria-disabled", first === 0);
    next.setAttribute("aria-disabled", first + rows.length === matches.length);
  }

  await draw(position.page);
  return h("div", {}, isLong && h("div", { class: "row wrap pager" }, filter, range, h("span", { class: "row" }, previous, next)), body);
}
