// Checks what a login leaves behind, and what a restricted user is offered.

import { execFileSync } from "node:child_process";
import fs from "node:fs";
import { base64, capture, click, DIALOG, shows, submit } from "./keyboard.mjs";

const { TLS_NODE, TLS_CREDENTIALS } = process.env;
const ORIGIN = `https://${TLS_NODE}`;
const [certPath, keyPath] = ["cert.pem", "key.pem"].map((name) => `${TLS_CREDENTIALS}/${name}`);

const curl = (path, ...options) => JSON.parse(execFileSync("curl", ["--silent", "--cacert", `${TLS_CREDENTIALS}/ca.pem`, ...options, ORIGIN + path]));

function asAdmin(path, body) {
  const response = curl(`/v3/${path}`, "--cert", certPath, "--key", keyPath, "--data", JSON.stringify(body));
  if (response.error) throw new Error(`${path}: ${response.error}`);
  return response;
}

const put = (key, value) => asAdmin("kv/put", { key: base64(key), value: base64(value) });
const range = (prefix) => ({ key: base64(prefix), range_end: base64(prefix.slice(0, -1) + String.fromCharCode(prefix.charCodeAt(prefix.length - 1) + 1)) });

/** Adds a user whose password and role have its name. */
function addUser(name, permissions) {
  asAdmin("auth/user/add", { name, password: name });
  asAdmin("auth/role/add", { name });
  asAdmin("auth/user/grant", { user: name, role: name });
  for (const [prefix, permType] of Object.entries(permissions)) asAdmin("auth/role/grant", { name, perm: { permType, ...range(prefix) } });
}

/** Returns all that a later user could find in the tab. */
const traces = (page) => page.evaluate(() => JSON.stringify([
  document.documentElement.outerHTML, [...document.querySelectorAll("input, textarea")].map(({ value }) => value), { ...sessionStorage }, history.state, location.hash,
]));

export async function checkLogins(helpers) {
  const { browser, check, open, same, truth, eventually, waitHealth } = helpers;
  async function signedIn(name, hash) {
    const page = await open(browser, `${ORIGIN}/${hash}`, { expected: ["status of 40"] });
    await submit(page, name, name);
    await shows(page, "#user", `Signed in as ${name}`);
    return page;
  }
  const lacks = async (page, ...secrets) => {
    const all = await traces(page);
    same("the traces", secrets.filter((secret) => all.includes(secret) || all.includes(base64(secret))), []);
  };

  await check("login: a draft returns only to its user, and nothing else outlasts a login", async () => {
    addUser("alice", { "vault/": "READWRITE" });
    addUser("oscar", { "public/": "READ" });
    put("vault/dbpass", "hunter2");
    put("vault/old/1", "");
    const page = await signedIn("alice", `#keys/${base64("vault/dbpass")}`);
    await click(page, "Delete a prefix");
    await page.getByLabel("Prefix", { exact: true }).fill("vault/old/");
    await submit(page);
    await shows(page, DIALOG, "1 key to delete");
    await submit(page);
    await shows(page, ".undo", "Done");
    await click(page, "Edit");
    await page.getByLabel("New value").fill("hunter2, edited");
    const endLogin = async () => {
      asAdmin("auth/user/changepw", { name: "alice", password: "alice" });
      await shows(page, DIALOG, "Your login has ended");
      truth("the page shows the secret behind the form", !(await page.content()).includes("hunter2"));
    };
    await endLogin();
    await submit(page, "alice", "wrong");
    await shows(page, `${DIALOG} .bad`, "password");
    same("the name after a wrong password", await page.getByLabel("User", { exact: true }).inputValue(), "alice");
    await submit(page, "alice", "alice");
    await shows(page, ".undo", "Done");
    same("the draft", await page.getByLabel("New value").inputValue(), "hunter2, edited");
    await endLogin();
    await submit(page, "oscar", "oscar");
    await shows(page, "#tree", "public/");
    await lacks(page, "hunter2", "vault/dbpass", "vault/old/", "alice");
  });

  await check("login: a revocation removes the open value, and a sign-out ends the token", async () => {
    addUser("rita", { "ledger/": "READWRITE", "notes/": "READWRITE" });
    put("ledger/total", "forty-two");
    const page = await signedIn("rita", `#keys/${base64("ledger/total")}`);
    await click(page, "Edit");
    await page.getByLabel("New value").fill("forty-two, edited");
    asAdmin("auth/role/revoke", { role: "rita", ...range("ledger/") });
    await shows(page, "#notice", "you have lost a permission. Your unsaved edit is gone");
    await shows(page, "#key-card", "do not permit reading or writing");
    await lacks(page, "forty-two");

    await page.goto(`${ORIGIN}/#keys/${base64("notes/new")}`);
    await click(page, "Create key");
    await page.getByLabel("New value").fill("unsaved");
    const token = await page.evaluate(() => sessionStorage.getItem("hstore-token"));
    const whoami = () => curl("/cluster/whoami", "--header", `authorization: ${token}`);
    same("the user of the token", whoami().user, "rita");
    await click(page, "Sign out");
    await shows(page, DIALOG, "Your unsaved changes will be lost");
    await submit(page);
    await shows(page, DIALOG, "You have signed out.");
    same("the token after the sign-out", whoami().code, "invalid_auth_token");
    await lacks(page, "unsaved", "notes/new", "rita");
  });

  await check("login: the Back button revives nothing of the previous user", async () => {
    addUser("bea", { "diary/": "READ" });
    addUser("ben", {});
    put("diary/monday", "dear diary");
    const page = await signedIn("bea", `#keys/${base64("diary/monday")}`);
    await shows(page, "#key-card pre", "dear diary");
    // Whether a browser caches a page is up to it, so the events are simulated.
    await page.evaluate(() => dispatchEvent(new PageTransitionEvent("pagehide", { persisted: true })));
    truth("a cached page has the value", !(await page.content()).includes("dear diary"));
    await Promise.all([page.waitForEvent("load"), page.evaluate(() => dispatchEvent(new PageTransitionEvent("pageshow", { persisted: true })))]);
    await shows(page, "#key-card pre", "dear diary");
    await page.getByRole("link", { name: "Cluster" }).click();
    await click(page, "Sign out");
    await shows(page, DIALOG, "You have signed out.");
    await submit(page, "ben", "ben");
    await shows(page, "#user", "ben");
    await page.goBack();
    await shows(page, "#tree-status", "do not permit reading any keys");
    await lacks(page, "diary/monday");
  });

  await check("login: an open tab renews its token", async () => {
    addUser("tom", {});
    const page = await open(browser, `${ORIGIN}/`, { expected: ["status of 401"] });
    await page.route("**/login", async (route) => route.fulfill({ json: { ...curl("/login", "--data", route.request().postData()), expires_in_s: 3 } }));
    await submit(page, "tom", "tom");
    await waitHealth(page, "healthy");
    const token = () => page.evaluate(() => sessionStorage.getItem("hstore-token"));
    const first = await token();
    await eventually("the token is renewed", async () => (await token()) !== first);
    same("the user of the new token", curl("/cluster/whoami", "--header", `authorization: ${await token()}`).user, "tom");
  });

  await check("login: a restricted user sees what is forbidden, and imports their own export", async () => {
    addUser("carol", { "svc/carol-": "READWRITE", "shared/": "READ", "inbox/": "WRITE" });
    for (const key of ["svc/carol-a", "svc/carol-b", "svc/dave", "shared/motd"]) put(key, "v");
    const page = await signedIn("carol", `#keys/${base64("shared/motd")}`);
    await shows(page, "#key-card", "but not writing it");
    for (const name of ["Edit", "Delete"]) truth(`${name} is offered`, await page.getByRole("button", { name, exact: true }).isDisabled());
    await capture(helpers, page, "read-only");
    await click(page, "Delete a prefix");
    await submit(page);
    await shows(page, `${DIALOG} .bad`, /write permission on the prefix shared\/\. Ask a root user/);
    await page.keyboard.press("Escape");

    await click(page, "Export");
    await page.getByLabel("Prefix", { exact: true }).fill("svc/carol-");
    const [saved] = await Promise.all([page.waitForEvent("download"), submit(page)]);
    asAdmin("kv/deleterange", range("svc/carol-"));
    await click(page, "Import");
    await page.getByLabel("File", { exact: true }).setInputFiles({ name: "keys.jsonl", mimeType: "text/plain", buffer: fs.readFileSync(await saved.path()) });
    await click(page, "Preview");
    await shows(page, DIALOG, "2 keys to create");
    await submit(page);
    await shows(page, ".undo", "Done: 2 keys created");

    await click(page, "New key");
    await page.getByLabel("Key", { exact: true }).fill("inbox/letter");
    await submit(page);
    await page.getByLabel("New value").fill("unseen");
    await click(page, "Save");
    await click(page, "Save anyway");
    await shows(page, "#notice", "Saved");
    same("the written value", asAdmin("kv/range", { key: base64("inbox/letter") }).kvs[0].value, base64("unseen"));

    await page.getByRole("link", { name: "Cluster" }).click();
    await click(page, "Actions for n2");
    same("the actions that are offered", await page.getByRole("menuitem", { disabled: false }).allTextContents(), ["Details"]);
    await shows(page, "#menu", "Kill requires the root role");
    await page.screenshot({ path: `${helpers.OUT}/restricted-menu.png` });
  });

  await check("login: a client certificate needs no password", async () => {
    const page = await open(browser, `${ORIGIN}/#keys/${base64("by-certificate")}`, { clientCertificates: [{ origin: ORIGIN, certPath, keyPath }] });
    await shows(page, "#user", "Signed in as admin");
    truth("a certificate can be signed out", await page.locator("#sign-out").isHidden());
    for (const name of ["Create key", "Save", "Rename or copy"]) await click(page, name);
    await submit(page, "renamed-by-certificate");
    await shows(page, DIALOG, "1 key to create");
    await submit(page);
    await shows(page, "#key-name", "renamed-by-certificate");
    await click(page, "History");
    await shows(page, "#past", "by admin");
  });
}
