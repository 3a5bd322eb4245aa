// The heaviest users, clients and prefixes, summed over the nodes. Polls only while the view is open.

import { get } from "./api.js";
import { cluster } from "./cluster.js";
import { $, h, put, say } from "./dom.js";
import { bytesField } from "./store.js";
import { rate, show, size, toBase64 } from "./text.js";

const KINDS = { users: "User", clients: "Client", prefixes: "Prefix" };
const COLUMNS = ["Share", "Requests/s", "Bytes/s", "Keys/s", "Refused/s"];
const ROWS_MAX = 10;
const EVERY_MS = 1000;

let open = null;

function merge(sources) {
  const byName = new Map();
  for (const source of sources) {
    const name = bytesField(source, "name");
    const sum = byName.get(toBase64(name)) || { name };
    for (const field of ["cost", "requests", "bytes", "keys", "refused"]) sum[field] = (sum[field] || 0) + source[field];
    byName.set(toBase64(name), sum);
  }
  return [...byName.values()].sort((a, b) => b.cost - a.cost).slice(0, ROWS_MAX);
}

function draw(reports) {
  const total = reports.reduce((sum, report) => sum + report.cost, 0);
  for (const [kind, title] of Object.entries(KINDS)) {
    const rows = merge(reports.flatMap((report) => report[kind])).map(({ name, cost, requests, bytes, keys, refused }) =>
      h("tr", {}, h("td", {}, name.length ? show(name) : h("em", {}, "all keys")),
        h("td", {}, h("meter", { value: cost, max: total, "aria-hidden": "true" }), `${Math.round((100 * cost) / total)}%`),
        [rate(requests), size(Math.round(bytes)), rate(keys), rate(refused)].map((text) => h("td", {}, text))));
    const none = h("tr", {}, h("td", { class: "quiet", colspan: COLUMNS.length + 1 }, reports.length ? "None" : "No data"));
    put($(`load-${kind}`), h("thead", {}, h("tr", {}, [title, ...COLUMNS].map((text) => h("th", { scope: "col" }, text)))),
      h("tbody", {}, rows.length ? rows : none));
  }
}

async function poll(signal) {
  while (!signal.aborted) {
    const members = (document.hidden ? [] : cluster.state?.members || []).filter((row) => row.state === "up");
    const results = await Promise.allSettled(members.map((row) => get(`/cluster/nodes/${row.id}/load`, { signal })));
    if (signal.aborted) return;
    draw(results.flatMap((result) => result.value || []));
    // Repeating a denied request would fill the audit log.
    if (results.some((result) => result.reason?.code === "permission_denied")) return say($("load-errors"), "This view requires the root role.");
    say($("load-errors"), results.flatMap(({ reason }, index) => (reason ? `${members[index].name}: ${reason.message}` : [])).join(" "));
    await new Promise((resolve) => setTimeout(resolve, EVERY_MS));
  }
}

export function openLoad() {
  if (open) return;
  open = new AbortController();
  poll(open.signal);
}

export function closeLoad() {
  open?.abort();
  open = null;
}
