// Checks the Keys view: freshness, TTLs, search, diffs, deleting a prefix, and restricted users.

import fs from "node:fs";

import { base64, call, capture, click, DIALOG, MARKUP, shows, submit } from "./keyboard.mjs";

/** @typedef {import("playwright-core").Page} Page */

const { TLS_NODE, TLS_PASSWORD } = process.env;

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
  await shows(page, DIALOG, title);
}

/** Confirms a preview that has `planned`, and waits for a banner with `result`. @type {(page: Page, planned: string, result: string) => Promise<void>} */
async function confirm(page, planned, result) {
  await shows(page, DIALOG, planned);
  await submit(page);
  await shows(page, ".undo:first-child", result);
}

/** Undoes the newest plan that offers it. @type {(page: Page, planned: string, result: string) => Promise<void>} */
async function undo(page, planned, result) {
  await page.getByRole("button", { name: "Undo" }).first().click();
  await confirm(page, planned, result);
}

/** @type {(page: Page, from: string, to: string) => Promise<void>} */
async function rename(page, from, to) {
  await page.getByLabel("Prefix", { exact: true }).fill(from);
  await page.getByLabel("New prefix").fill(to);
  await submit(page);
}

/** Needs the 100,000 keys under many/. @type {(helpers: Record<string, any>, page: Page) => Promise<void>} */
export async function checkLargeSearch({ nodes, ask, same }, page) {
  await page.goto(`${nodes[0]}/#keys/${base64("many/007/007500")}`);
  await shows(page, "#tree [aria-current]", "007500");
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
  await preview(page, "many/", "100,000 keys to delete");
}

/** @param {Record<string, any>} helpers */
export async function checkKeys(helpers) {
  const { browser, nodes, check, open, json, same, truth, fits, onFirstScreen, OUT, PHONE } = helpers;
  const post = (path, body) => json(nodes[0] + path, { method: "POST", body: JSON.stringify(body) });
  const put = (key, value, lease) => post("/v3/kv/put", { key: base64(key), value: base64(value), lease });
  const read = async (prefix) => (await json(`${nodes[0]}/read?prefix=${encodeURIComponent(prefix)}`)).entries;
  const grant = async () => (await post("/v3/lease/grant", { TTL: 600 })).ID;
  /** Opens the Keys view without the banners of earlier checks. */
  const openKeys = async (url = `${nodes[0]}/#keys`) => {
    for (const { id } of (await json(`${nodes[0]}/plans`)).plans) await json(`${nodes[0]}/plans/${id}`, { method: "DELETE" });
    return open(browser, url, { expected: ["/plans"] });
  };
  const address = (key) => `${nodes[0]}/#keys/${base64(key)}`;

  await check("keys: a save keeps the TTL, CRLF and the tree, and nothing is stale", async () => {
    const lease = await grant();
    await put("services/web/1", "a\r\nb", lease);
    await put("services/db/1", "");
    const page = await open(browser, address("services/web/1"), { expected: ["/v3/kv/", "/write"] });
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
    const page = await openKeys();
    await preview(page, prefix, "135 keys to delete");
    await capture(helpers, page, "delete-preview");
    await put(`${prefix}unseen`, "new");
    await submit(page, "135");
    await shows(page, ".undo", "Stopped: no changes");
    await click(page, "Dismiss");
    const before = await read(prefix);
    await preview(page, prefix, "136 keys to delete");
    await submit(page, "136");
    await shows(page, ".undo", String.raw`hstore-cli revert 'jan'\''s jobs/' --prefix --to ${before.at(-1).revision} --until ${before.at(-1).revision + 1} --fingerprint c5b4a0eb`);
    same("the remaining keys", (await read("jan")).map(({ value }) => value), ["outside"]);
    await capture(helpers, page, "deleted");

    await post("/v3/lease/revoke", { ID: ended });
    await put(`${prefix}raced`, "theirs");
    await undo(page, "keys to create", "Done: 133 keys created");
    for (const text of ["1 key skipped: written again", "1 key skipped: the lease", "1 key skipped: part of a lock"]) await shows(page, ".undo", text);
    const content = (entry) => [entry.key, entry.value ?? entry.value_base64, entry.lease];
    before.at(-2).value = "theirs";
    same("the keys", (await read(prefix)).map(content), before.filter(({ key }) => !/ended|lock/.test(key)).map(content));
    await page.screenshot({ path: `${OUT}/undone.png` });

    await preview(page, `${prefix}alive`, "1 key to delete");
    await confirm(page, "1 key to delete", "Done: 1 key deleted");
    await post("/v3/kv/compaction", { revision: (await post("/v3/lease/revoke", { ID: alive })).header.revision });
    await click(page, "Undo");
    await shows(page, "#notice", "from a backup");
  });

  await check("keys: a rename loses no concurrent write, keeps leases, and can be undone", async () => {
    const lease = await grant();
    await Promise.all(Array.from({ length: 70 }, (_, at) => put(`move/from/${at + 10}`, "v", lease)));
    await put("move/to/10", "theirs", lease);
    await put("move/to/other", "theirs");
    const content = async (prefix) => (await read(prefix)).map((entry) => [entry.key, entry.value, entry.lease]);
    const page = await openKeys(address("move/to/other"));
    await click(page, "Rename or copy a prefix");
    await rename(page, "move/from/", "move/");
    await shows(page, `${DIALOG} .bad`, "overlap");
    await rename(page, "move/from/", "move/to/");
    await shows(page, DIALOG, "1 key to overwrite");
    await capture(helpers, page, "rename-preview");
    await put("move/from/79", "concurrent");
    const before = await content("move/");
    await confirm(page, "69 keys to create", "another client has changed one of the keys");
    same("the replaced key", await content("move/to/10"), [["move/to/10", "v", lease]]);
    same("the keys that are left", (await content("move/from/")).length, 6);
    await capture(helpers, page, "renamed");
    await undo(page, "64 keys to create", "Done: 64 keys created, 1 key updated, 63 keys deleted");
    same("the keys after the undo", await content("move/"), before);

    await click(page, "Rename or copy");
    await submit(page, `move/to/other${MARKUP}`);
    await confirm(page, "1 key to create", "Done: 1 key created");
    await shows(page, "#key-name", MARKUP);
    same("the renamed key", await content("move/to/o"), [[`move/to/other${MARKUP}`, "theirs", undefined]]);
  });

  await check("keys: undos work in a row, and keep the only copy of a moved key", async () => {
    for (const name of ["1", "2"]) await put(`twice/a/${name}`, name);
    const page = await openKeys();
    for (const [from, to] of ["ab", "bc"]) {
      await click(page, "Rename or copy a prefix");
      await rename(page, `twice/${from}/`, `twice/${to}/`);
      await confirm(page, "2 keys to create", `revert twice/${from}/ twice/${to}/`);
    }
    await put("twice/a/1", "again");
    await undo(page, "2 keys to create", "Undo the changes to twice/b/… and twice/c/…RedoDismissDone");
    await undo(page, "the other key of its move is skipped (twice/b/1)", "Done: 1 key created");
    same("the keys", (await read("twice/")).map(({ key, value }) => `${key}=${value}`), ["twice/a/1=again", "twice/a/2=2", "twice/b/1=1"]);
  });

  await check("keys: the history of a prefix follows a delete, and restores its keys", async () => {
    for (const name of ["1", "2", MARKUP]) await put(`past/${name}`, name);
    const page = await openKeys();
    await page.getByText("History of a prefix").click();
    await shows(page, "#past-changes", "revision");
    await page.locator("#past-prefix").fill("past/");
    await page.getByLabel("Only deleted keys").check();
    await shows(page, "#past-status", "None");
    await post("/v3/kv/deleterange", { key: base64("past/"), range_end: base64("past0") });
    await shows(page, "#past-changes", "deleted past/1");
    await capture(helpers, page, "prefix-history");
    await click(page, "Restore past/1");
    await confirm(page, "1 key to create", "Done: 1 key created");
    await click(page, "Restore all");
    await confirm(page, "2 keys to create", "Done: 2 keys created");
    same("the keys", (await read("past/")).length, 3);

    await put("..", "dots");
    await page.goto(address(".."));
    await click(page, "History");
    await shows(page, "#past", "version 1");
    await click(page, "New key");
    await submit(page, "..");
    await shows(page, `${DIALOG} .bad`, "This key exists");
  });

  await check("keys: an export is imported exactly, and a bad file changes nothing", async () => {
    for (const [name, value] of [["binary", Buffer.from([0xff, 0])], ["empty", ""], ["é/text", "\ufeffa\r\n"]]) await put(`source/${name}`, value);
    const page = await openKeys();
    await click(page, "Export");
    await page.getByLabel("Prefix", { exact: true }).fill("source/");
    await page.getByLabel("Key names").selectOption({ label: "without the prefix" });
    const [saved] = await Promise.all([page.waitForEvent("download"), submit(page)]);
    const file = fs.readFileSync(await saved.path(), "utf8");
    same("the first record", file.split("\n")[0], '{"key":"binary","value_b64":"/wA="}');
    const upload = async (text) => {
      await page.getByLabel("File", { exact: true }).setInputFiles({ name: "keys.jsonl", mimeType: "text/plain", buffer: Buffer.from(text) });
      await page.getByLabel("Prefix to add").fill("copy/");
      await submit(page);
    };
    await click(page, "Import");
    for (const [text, error] of [
      [file.slice(0, -3), "line 3"],
      [file + file, "copy/binary is repeated"],
      ['[{"key":"a","flags":0,"value":"Yg=="}]', "nothing else"],
      [file + JSON.stringify({ key: "ü", value: "x".repeat(1600000) }), /copy\/ü: .*the limit is/],
    ]) {
      await upload(text);
      await shows(page, `${DIALOG} .bad`, error);
    }
    same("the keys of bad files", await read("copy/"), []);
    await put("copy/other", "");
    await page.getByLabel("Other keys under that prefix").selectOption("sync");
    await upload(file);
    await confirm(page, "3 keys to create, 1 key to delete", "hstore-cli revert copy/ --prefix");
    const relative = async (prefix) => (await read(prefix)).map((entry) => [entry.key.slice(prefix.length), entry.value ?? entry.value_base64]);
    same("the imported keys", await relative("copy/"), await relative("source/"));
    await undo(page, "3 keys to delete", "Done: 1 key created, 3 keys deleted");
  });

  await check("keys: the editor asks before it makes JSON invalid", async () => {
    await put("document", "{}");
    const page = await open(browser, address("document"));
    await click(page, "Edit");
    await page.getByLabel("New value").fill("{");
    await click(page, "Save");
    await shows(page, "dialog:last-of-type", "no longer valid JSON");
    await page.keyboard.press("Escape");
    same("the value", (await read("document"))[0].value, "{}");
    await click(page, "Save");
    await click(page, "Save anyway");
    await shows(page, "#notice", "Saved");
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
    await shows(page, DIALOG, "You have signed out");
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
    await click(page, "History");
    for (const author of [/· \d{4}-\d\d-\d\d [\d:]{8}\.\d{3} UTC\S* by kim/, "by admin"]) await shows(page, "#past", author);
    await page.screenshot({ path: `${OUT}/authors.png`, fullPage: true });
    truth("the list is beside the key", await page.locator("#tree").isHidden());
    await page.getByRole("link", { name: "Back to the list" }).click();
    await preview(page, "team/a", "1 key to delete");
    await confirm(page, "1 key to delete", "Done");
    await shows(page, "#tree-status", "2 found in 3 keys");
    await undo(page, "1 key to create", "Done: 1 key created");
  });
}
