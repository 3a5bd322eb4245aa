// The view of leases and locks.

import { isDenied, query } from "./api.js";
import { inform, prompt } from "./dialog.js";
import { h } from "./dom.js";
import { hex, readLease, revokeItem, timeLeft } from "./lease.js";
import { firstFew, pagedList } from "./list.js";
import { locksCard } from "./locks.js";
import { menuButton } from "./menu.js";
import { keyLink, showEncoded } from "./ranges.js";
import { button, card, hint, view } from "./view.js";

/** @type {(id: string, lease: import("./lease.js").Lease) => Promise<void>} */
const details = async (id, lease) => inform(`Lease ${hex(id)}`, [
  h("p", {}, `Time left: ${timeLeft(lease)}`),
  lease.unlisted
    ? hint(`Keys: ${lease.unlisted}`)
    : await pagedList({ label: "keys", columns: ["Key"], items: lease.keys ?? [], text: (key) => showEncoded(key).textContent, name: keyLink }),
]);

function find() {
  const fields = [{ name: "id", label: "ID", required: true }];
  return prompt({ title: "Find a lease", text: "Shows its keys and the time left.", submit: "Find", fields }, async (values, _isOther, signal) => {
    const digits = /^(?:0x)?([0-9a-f]{1,16})$/i.exec(values.id.trim());
    if (!digits) throw new Error("Enter up to 16 hexadecimal digits, as hstore-cli and etcdctl print them.");
    const id = BigInt.asIntN(64, BigInt(`0x${digits[1]}`)).toString();
    const lease = await readLease(id, signal);
    if (lease.TTL === "-1") throw new Error("This lease does not exist. It may have expired.");
    details(id, lease);
  });
}

/** @type {(id: string, signal: AbortSignal) => Promise<unknown[]>} */
async function leaseRow(id, signal) {
  const lease = await readLease(id, signal);
  return [
    timeLeft(lease),
    lease.unlisted ? hint(lease.unlisted) : firstFew(lease.keys ?? [], keyLink),
    menuButton(`Actions for the lease ${hex(id)}`, () => [{ label: "Details", run: () => details(id, lease) }, revokeItem(id, lease.keys ?? [])]),
  ];
}

export const leases = view("leases", "Leases and locks", async (signal) => {
  /** @type {{ leases?: { ID: string }[] } | null} */
  const listed = await query("/v3/lease/leases", {}, { signal }).catch((error) => (isDenied(error) ? null : Promise.reject(error)));
  const ids = listed && (listed.leases ?? []).map(({ ID }) => ID);
  const list = ids
    ? await pagedList({ label: "leases", columns: ["Lease", "Time left", "Keys", "Actions"], items: ids, text: hex, name: (id) => h("code", {}, hex(id)), row: (id) => leaseRow(id, signal) })
    : hint("Listing the leases requires permission to read all their keys. You can find a lease by its ID.");
  return [await locksCard(ids, signal), card("Leases", button("Find a lease", find), list)];
});
