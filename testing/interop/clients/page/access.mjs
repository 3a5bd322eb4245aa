// Checks signing in, the Users view, and what a user without the root role sees.

import { activate, base64, call, capture, choose, loaded, MARKUP, shows, submit } from "./keyboard.mjs";

const { TLS_NODE, TLS_PASSWORD } = process.env;

export async function checkAccess(helpers) {
  const { browser, check, open, same, waitHealth } = helpers;

  await check("keyboard: http is redirected, a cancelled sign-in reopens, and Enter signs in", async () => {
    const page = await open(browser, "about:blank", { expected: ["status of 401", "/login"] });
    page.removeAllListeners("request");
    await page.goto(`http://${TLS_NODE}/#users`);
    same("the address", page.url(), `https://${TLS_NODE}/#users`);
    await activate(page, "Cancel");
    await shows(page, "#notice", "You must sign in");
    await waitHealth(page, "not signed in");
    await page.keyboard.press("Enter");
    await submit(page, "admin", "wrong");
    await shows(page, "dialog:last-of-type .bad", "Check the user name and password");
    await submit(page, "admin", TLS_PASSWORD);
    await shows(page, "#view-users tr", "admin");
    await activate(page, "Skip to content", "link");
    same("the address after the skip link", page.url(), `https://${TLS_NODE}/#users`);
  });

  await check("keyboard: an administrator sets up a user, who gets only their own privileges", async () => {
    const admin = await open(browser, `https://${TLS_NODE}/#users`, { expected: ["status of 401"] });
    await submit(admin, "admin", TLS_PASSWORD);
    await activate(admin, "Add a role");
    await submit(admin, "app");
    await choose(admin, "the role app", "Grant a permission");
    await submit(admin, "app/*");
    await shows(admin, "dialog:last-of-type .bad", "no wildcards");
    await submit(admin, "app/", "", "r");
    await shows(admin, "#view-users td", "read and write: prefix app/");
    same("the focus", await admin.locator(":focus").getAttribute("aria-label"), "Actions for the role app");
    await activate(admin, "Add a user");
    await submit(admin, "bob ", "one", "one");
    await shows(admin, "dialog .bad", "ends with a space");
    await submit(admin, MARKUP, "one", "two");
    await shows(admin, "dialog:last-of-type .bad", "The passwords differ");
    await submit(admin, MARKUP, "one", "one");
    await choose(admin, `the user ${MARKUP}`, "Change the password");
    await submit(admin, "two", "two");
    await shows(admin, "#notice", "Changed the password");
    await choose(admin, `the user ${MARKUP}`, "Grant a role");
    await submit(admin, "app");
    await shows(admin, "#view-users tr", `${MARKUP}app`);
    await capture(helpers, admin, "users");
    await choose(admin, "the user admin", "Revoke a role");
    await submit(admin, "root");
    await shows(admin, "dialog", "Revoke your own root role?");
    for (const open of [1, 0]) {
      await activate(admin, "Cancel");
      await admin.locator("dialog").nth(open).waitFor({ state: "detached" });
    }
    await call(admin, "/v3/lease/grant", { ID: "171", TTL: 900 });
    for (const key of ["secret", "app/job/ab"]) await call(admin, "/v3/kv/put", { key: base64(key), lease: "171" });

    // Any other denied request fails the check.
    const user = await open(browser, `https://${TLS_NODE}/#users`, { expected: ["status of 401", "/v3/lease/"] });
    await submit(user, MARKUP, "two");
    await shows(user, "#view-users td", "read and write: prefix app/");
    same("the users", await user.locator('td[data-column="User"]').allTextContents(), [MARKUP]);
    for (const [view, text] of [
      ["Backups", "requires the root or hstore:backup role"], ["Doctor", "checks require root"], ["Logs", "requires the root role"],
      ["Settings", "Changes require the root role"], ["Functions", "requires the root role"], ["Leases", "requires permission to read all their keys"],
    ]) {
      await activate(user, view, "link");
      await shows(user, `#view-${view.toLowerCase()}`, text);
      same(`the changes that ${view} offers`, await user.getByRole("button", { name: /^(Add|Change|Configure|Save)/, disabled: false }).count(), 0);
    }
    await activate(user, "Find a lease");
    await submit(user, "ab");
    await shows(user, "dialog:last-of-type", "no permission to read them");
    await user.keyboard.press("Escape");
    await activate(user, "Find a lock");
    await submit(user, "app/job");
    await shows(user, "dialog:last-of-type tr", "app/job/abholds");

    for (const [subject, item, values, result] of [
      ["the role app", "Revoke a permission", [], "Revoked the permission"], [`the user ${MARKUP}`, "Revoke a role", ["app"], "Revoked app"],
      ["the role app", "Delete", [], "app: done"], [`the user ${MARKUP}`, "Delete", [], `${MARKUP}: done`],
    ]) {
      await choose(admin, subject, item);
      await submit(admin, ...values);
      await shows(admin, "#notice", result);
    }
    await loaded(admin);
    same("the remaining rows", await admin.locator("#view-users tr", { hasText: /app|img/ }).count(), 0);
  });
}

/** Leaves the TLS cluster without a quorum. */
export async function checkSignInWithoutQuorum(helpers) {
  const { browser, open, waitHealth } = helpers;
  const page = await open(browser, `https://${TLS_NODE}/`, { expected: ["status of 401", "/login"] });
  await submit(page, "admin", TLS_PASSWORD);
  await choose(page, "n2", "Stop");
  await submit(page);
  await waitHealth(page, "tolerates no failure");
  await choose(page, "n3", "Stop");
  await shows(page, "dialog:last-of-type", "the cluster has no quorum");
  await capture(helpers, page, "stop-quorum");
  await submit(page);
  await waitHealth(page, "no quorum");
  await page.locator("#sign-out").click();
  await shows(page, "dialog", "signed out on this node only");
  await submit(page, "admin", TLS_PASSWORD);
  await shows(page, "dialog:last-of-type .bad", "which it needs to check a password");
}
