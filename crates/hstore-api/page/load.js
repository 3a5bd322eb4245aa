// The heaviest users, clients and prefixes, summed over the nodes.

import { get, messageOf } from "./api.js";
import { cluster } from "./cluster.js";
import { $, h, put, say } from "./dom.js";
import { unlessRoot } from "./login.js";
import { poller } from "./poll.js";
import { bytesField } from "./store.js";
import { rate, show, size, toBase64 } from "./text.js";

/**
 * @typedef {Record<(typeof FIELDS)[number], number>} Source
 * @typedef {{ cost: number } & Record<string, Source[]>} Report
 */

const KINDS = { users: "User", clients: "Client", prefixes: "Prefix" };
const FIELDS = /** @type {const} */ (["cost", "requests", "bytes", "keys", "refused"]);
const COLUMNS = ["Share", "Requests/s", "Bytes/s", "Keys/s", "Refused/s"];
const ROWS_MAX = 10;

/** @param {Source[]} sources */
function merge(sources) {
  /** @type {Map<string, Source & { name: Uint8Array }>} */
  const byName = new Map();
  for (const source of sources) {
    const name = bytesField(source, "name");
    const sum = byName.get(toBase64(name));
    if (sum) for (const field of FIELDS) sum[field] += source[field];
    else byName.set(toBase64(name), { ...source, name });
  }
  return [...byName.values()].sort((a, b) => b.cost - a.cost).slice(0, ROWS_MAX);
}

/** @param {Report[]} reports */
function draw(reports) {
  const total = reports.reduce((sum, report) => sum + report.cost, 0);
  for (const [kind, title] of Object.entries(KINDS)) {
    const rows = merge(reports.flatMap((report) => report[kind])).map(
      ({ name, cost, requests, bytes, keys, refused }) =>
        h(
          "tr",
          {},
          h("td", {}, name.length ? show(name) : h("em", {}, "all keys")),
          h(
            "td",
            {},
            h("meter", { value: cost, max: total, "aria-hidden": "true" }),
            `${Math.round((100 * cost) / total)}%`,
          ),
          [rate(requests), size(Math.round(bytes)), rate(keys), rate(refused)].map((text) => h("td", {}, text)),
        ),
    );
    const none = h(
      "tr",
      {},
      h("td", { class: "quiet", colspan: COLUMNS.length + 1 }, reports.length ? "None" : "No data"),
    );
    put(
      $(`load-${kind}`),
      h(
        "thead",
        {},
        h(
          "tr",
          {},
          [title, ...COLUMNS].map((text) => h("th", { scope: "col" }, text)),
        ),
      ),
      h("tbody", {}, rows.length ? rows : none),
    );
  }
}

const polling = poller($("load-warning"), async (signal) => {
  if (unlessRoot()) return say($("load-gaps"), `This view ${unlessRoot()}.`);
  const { members } = cluster.state;
  const results = await Promise.allSettled(
    members.map(({ id, state }) =>
      state === "up" ? get(`/cluster/nodes/${id}/load`, { signal }) : Promise.reject(new Error("it does not respond.")),
    ),
  );
  signal.throwIfAborted();
  draw(results.flatMap((result) => (result.status === "fulfilled" ? result.value : [])));
  const gaps = results.flatMap((result, at) =>
    result.status === "rejected" ? `${members[at].name} is not included: ${messageOf(result.reason)}` : [],
  );
  say($("load-gaps"), gaps.join(" "));
});

export const load = { open: polling.restart, close: polling.stop };
