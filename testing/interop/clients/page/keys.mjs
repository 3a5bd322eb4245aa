// Checks the Keys view: freshness, TTLs, search, diffs, deleting a prefix, and restricted users.

import { base64, call, capture, MARKUP, shows, submit } from "./keyboard.mjs";

/** @typedef {import("playwright-core").Page} Page */

const { TLS_NODE, TLS_PASSWORD } = process.env;

/** @type {(page: Page, name: string | RegExp) => Promise<void>} */
const click = (page, name) => page.getByRole("button", { name, exact: true }).last().click();

/** @type {(page: Page, text: string) => Promise<void>} */
async function search(page, text) {
  await page.getByLabel("Key name contains").fill(text);
  await page.keyboard.press("Enter");
}

/** @type {(page: Page, prefix: string, title: string) => Promise<void>} */
async function preview(page, prefix, title) {
  await click(page, "Delete a prefix");
  await page.getByLabel("Prefix", { exact: true }).fill(prefix);
  await submit(page);
  await shows(page, "#dialog h2", title);
}

/** Needs the 100,000 keys under many/. @type {(helpers: Record<string, any>, page: Page) => Promise<void>} */
export async function checkLargeSearch({ nodes, ask, same }, page) {
  await search(page, "many/099/0999");
  await shows(page, "#tree-status", "100 found in the first 100 keys");
  await search(page, "/0201");
  await shows(page, "#tree-status", "0 found in the first 20,000 keys");
  await click(page, "Search further");
  await shows(page, "#tree", "many/020/020199");
  let scans = 0;
  page.on("request", (request) => (scans += Number(/keys_only/.test(request.postData()))));
  await ask(`${nodes[0]}/write/later`, { method: "PUT" });
  await shows(page, "#tree-status", "The store has changed since");
  same("the scans that a write caused", scans, 0);
  await preview(page, "many/", "Delete 100,000 keys");
  await shows(page, "#dialog", "needs hstore-cli revert");
}

/** @param {Record<string, any>} helpers */
export async function checkKeys(helpers) {
  const { browser, nodes, check, open, json, same, truth, fits, onFirstScreen, OUT, PHONE } = helpers;
  const post = (path, body) => json(nodes[0] + path, { method: "POST", body: JSON.stringify(body) });
  const put = (key, value, lease) => post("/v3/kv/put", { key: base64(key), value: base64(value), lease });
  const read = async (prefix) => (await json(`${nodes[0]}/read?prefix=${encodeURIComponent(prefix)}`)).entries;
  const grant = async () => (await post("/v3/lease/grant", { TTL: 600 })).ID;
  const address = (key) => `${nodes[0]}/#keys/${base64(key)}`;

  await check("keys: a save keeps the TTL, CRLF and the tree, and nothing is stale", async () => {
    const lease = await grant();
    await put("services/web/1", "a\r\nb", lease);
    await put("services/db/1", "");
    const page = await open(browser, address("services/web/1"), { expected: ["/v3/kv/"] });
    const stored = async () => (await read("services/web/1")).map((entry) => [entry.value, entry.lease]);
    const restoreFirst = async () => {
      await click(page, "History");
      await page.locator("#past summary").last().click();
      await click(page, "Restore this value");
      await submit(page);
    };
    await shows(page, "#key-expiry", "of 10 min");
    await click(page, /^db\//);
    await click(page, "Edit");
    await page.getByLabel("New value").fill("a\nc");
    await capture(helpers, page, "editor");
    await click(page, "Save");
    await shows(page, "#notice", "Saved");
    same("the saved key", await stored(), [["a\r\nc", lease]]);
    await restoreFirst();
    await shows(page, "#notice", "Restored as");
    same("the restored key", await stored(), [["a\r\nb", lease]]);
    await put("services/db/second", "");
    await shows(page, "#tree", "services/ 3 keys▸db/ 2 keys1second▸web/ 1 key1");

    await page.goto(`${nodes[0]}/#cluster`);
    await put("services/web/1", "while away", lease);
    await page.goto(`${nodes[0]}/#keys`);
    same("the value after a return", await page.getByLabel("Value", { exact: true }).textContent(), "while away");
    await page.route("**/v3/kv/range", (route) => route.abort());
    for (const warning of ["#key-warning", "#tree-warning"]) await shows(page, warning, "may be outdated");
    await post("/v3/lease/revoke", { ID: lease });
    await page.unroute("**/v3/kv/range");
    await shows(page, "#key-card", "deleted or has expired");

    await restoreFirst();
    await click(page, "Save");
    await shows(page, "#notice", "Not saved: the key's lease has ended");
    same("the expired key", await stored(), []);
    await page.getByLabel("Expiry").selectOption("ttl");
    await click(page, "Save");
    await shows(page, "#key-expiry", "of 1 min");
    await click(page, "Edit");
    await page.getByLabel("Expiry").selectOption("never");
    await click(page, "Save");
    await shows(page, "#key-expiry", "No TTL");
  });

  await check("keys: a diff has every change of a long, wide or binary value", async () => {
    const fields = (...changed) => JSON.stringify(Object.fromEntries(Array.from({ length: 5000 }, (_, at) => [`f${at}`, changed.includes(at)])));
    const lines = (word) => Array.from({ length: 300 }, (_, at) => word + at).join("\n");
    const cases = [
      ["x".repeat(90000), `${"x".repeat(90000)}end`, "end"],
      [Buffer.alloc(9000, 0xff), Buffer.alloc(9000, 0xff).fill(0xab, 8999), "ff ab"],
      [lines("old"), lines("new"), "new299", "Show more (100 lines left)"],
      [fields(), fields(5, 4900), '"f4900": true'],
    ];
    for (const value of cases.flatMap((values) => values.slice(0, 2))) await put("config/flags", value);
    const page = await open(browser, address("config/flags"));
    await click(page, "History");
    for (const [at, [, , added, button]] of cases.entries()) {
      await page.locator("#past summary").nth(6 - 2 * at).click();
      if (button) await click(page, button);
      await shows(page, ".diff .new", added);
    }
    await shows(page, "#past", "2 added, 2 removed");
    await page.screenshot({ path: `${OUT}/diff.png` });
    same("the inputs that a diff does not reproduce", await page.evaluate(async () => {
      const { diff } = await import("/page/diff.js");
      const small = Array.from({ length: 127 }, (_, at) => [...(at + 1).toString(2).slice(1)]);
      const large = [7, 11].map((step) => Array.from({ length: 4000 }, (_, at) => String(at * step)));
      return [large, ...small.flatMap((a) => small.map((b) => [a, b]))].filter(([a, b]) => {
        const rest = [...a];
        const patched = diff(a, b).flatMap(({ kind, text }) => {
          if (kind === "gap") return rest.splice(0, parseInt(text));
          return kind !== "new" && rest.shift() !== text ? ["mismatch"] : kind === "old" ? [] : [text];
        });
        return rest.length || String(patched) !== String(b);
      }).length;
    }), 0);
  });

  await check("keys: deleting a prefix and undoing it spare concurrent writes and keep leases", async () => {
    const prefix = "jan's jobs/";
    const [alive, ended] = [await grant(), await grant()];
    await Promise.all(Array.from({ length: 130 }, (_, at) => put(`${prefix}n/${at}`, Buffer.from([0xff, at]))));
    for (const [name, lease] of [[MARKUP], ["alive", alive], ["ended", ended], [`lock/${BigInt(alive).toString(16)}`, alive], ["raced"]]) await put(prefix + name, "old", lease);
    await put("jan's jobs0", "outside");
    const page = await open(browser, `${nodes[0]}/#keys`, { expected: ["/v3/kv/txn", "/read"] });
    await preview(page, prefix, "Delete 135 keys");
    await capture(helpers, page, "delete-preview");
    await put(`${prefix}unseen`, "new");
    await submit(page, "135");
    await shows(page, "#dialog .bad", "Nothing was deleted");
    const before = await read(prefix);
    await submit(page);
    await shows(page, "#dialog h2", "Delete 136 keys");
    await submit(page, "136");
    await shows(page, ".deletion", String.raw`hstore-cli revert 'jan'\''s jobs/' --prefix --to ${before.at(-1).revision} --cluster-id`);
    same("the remaining keys", (await read("jan")).map(({ value }) => value), ["outside"]);
    await capture(helpers, page, "deleted");

    await post("/v3/lease/revoke", { ID: ended });
    // The last batch fails once, and then races with a write.
    let attempts = 0;
    await page.route("**/v3/kv/txn", async (route) => {
      const attempt = route.request().postData().includes(base64(`${prefix}raced`)) && (attempts += 1);
      if (attempt === 2) await put(`${prefix}raced`, "theirs");
      await (attempt === 1 ? route.abort() : route.continue());
    });
    await click(page, "Undo");
    await shows(page, ".deletion", "stopped after 128 of 136");
    await click(page, "Undo");
    for (const text of ["133 keys restored", "1 key skipped: written again", "1 key skipped: the lease", "1 key skipped: part of a lock"]) await shows(page, ".deletion", text);
    const content = (entry) => [entry.key, entry.value ?? entry.value_base64, entry.lease];
    before.at(-2).value = "theirs";
    same("the keys", (await read(prefix)).map(content), before.filter(({ key }) => !/ended|lock/.test(key)).map(content));
    await page.screenshot({ path: `${OUT}/undone.png` });

    await preview(page, `${prefix}alive`, "Delete 1 key");
    await submit(page);
    await shows(page, ".deletion", "Deleted 1 key");
    await post("/v3/kv/compaction", { revision: (await post("/v3/lease/revoke", { ID: alive })).header.revision });
    await click(page, "Undo");
    await shows(page, ".deletion", "from a backup");
  });

  await check("keys: a restricted user browses, searches, edits and undoes on a phone", async () => {
    const page = await open(browser, `https://${TLS_NODE}/#keys`, { expected: ["status of 401"], viewport: PHONE });
    await submit(page, "admin", TLS_PASSWORD);
    await page.locator("#sign-out").waitFor();
    await call(page, "/v3/auth/user/add", { name: "kim", password: "secret" });
    await call(page, "/v3/auth/role/add", { name: "team" });
    await call(page, "/v3/auth/user/grant", { user: "kim", role: "team" });
    for (const [permType, key, end = ""] of [["READWRITE", "team/", "team0"], ["READ", "team/a", "team/b"], ["READ", "motd"], ["READ", "c", "f"], ["WRITE", "in/", "in0"]]) {
      await call(page, "/v3/auth/role/grant", { name: "team", perm: { permType, key: base64(key), range_end: base64(end) } });
    }
    // The lease also has keys that the user may not write.
    const { ID: lease } = await call(page, "/v3/lease/grant", { TTL: 600 });
    for (const key of ["team/Services/web", "dns/server", "motd", "in/service"]) await call(page, "/v3/kv/put", { key: base64(key), value: base64("10.0.0.7:80"), lease });
    await call(page, "/v3/kv/put", { key: base64("team/about") });
    await click(page, "Sign out");
    await submit(page, "kim", "secret");
    await click(page, /^from c/);
    await click(page, /^team\//);
    await shows(page, "#tree", /^▸from c to before f 1 keydns\/servermotd▸team\/ 2 keys▸Services\/ 1 keyabout$/);
    await page.screenshot({ path: `${OUT}/restricted-tree.png` });
    await search(page, "serv");
    await shows(page, "#tree-status", "2 found in 4 keys");
    await click(page, "team/Services/web");
    await onFirstScreen(page, "#key-card pre");
    await fits(page);
    await page.screenshot({ path: `${OUT}/restricted-key.png` });
    await click(page, "Edit");
    await click(page, "Save");
    await shows(page, "#notice", "Saved");
    truth("the list is beside the key", await page.locator("#tree").isHidden());
    await page.getByRole("link", { name: "Back to the list" }).click();
    await preview(page, "team/a", "Delete 1 key");
    await submit(page);
    await shows(page, "#tree-status", "2 found in 3 keys");
    await click(page, "Undo");
    await shows(page, ".deletion", "1 key restored");
  });
}
