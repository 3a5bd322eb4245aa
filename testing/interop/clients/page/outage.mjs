// Checks that the page claims only what it knows: a frozen node, dropped replies and concurrent edits.

import { base64, click, DIALOG, shows, submit } from "./keyboard.mjs";

/** Each view, and a text that it has once it has loaded. */
const VIEWS = {
  cluster: "✓ up", keys: "outage/", leases: "Locks and elections", functions: "WebAssembly", users: "Authentication is disabled",
  backups: "Continuous backup", doctor: "Measurements", logs: "INFO", load: "Requests/s", settings: "quota-bytes",
};

export async function checkOutage(helpers) {
  const { browser, nodes, check, open, ask, json, same, truth, eventually, waitHealth, OUT } = helpers;
  const put = (key, body) => ask(`${nodes[0]}/write/${key}`, { method: "PUT", body });
  const versions = async (key) => (await json(`${nodes[0]}/history/${key}`)).records.map(({ value }) => value ?? null);
  const configure = (body) => json(`${nodes[0]}/cluster/config`, { method: "PATCH", body: JSON.stringify(body) });
  const status = () => json(`${nodes[0]}/cluster/status`);
  const failing = (hash) => open(browser, `${nodes[0]}/${hash}`, { expected: ["Failed to load resource"] });

  /** Runs `during` while the nodes with these indexes are frozen. It may freeze more. */
  async function frozen(indexes, during) {
    const pids = await Promise.all(nodes.map(async (node) => {
      const { members, via } = await json(`${node}/cluster/status`);
      return members.find(({ id }) => id === via).vitals.pid;
    }));
    const freeze = (index) => process.kill(pids[index], "SIGSTOP");
    indexes.forEach(freeze);
    try {
      await during(freeze);
    } finally {
      for (const pid of pids) process.kill(pid, "SIGCONT");
      await eventually("the cluster is healthy", async () => (await status()).health.level === "healthy");
    }
  }

  /** Lets the next matching request reach the node, runs `meanwhile`, and drops the reply. */
  function dropReply(page, url, method, meanwhile = async () => {}) {
    let isDropped = false;
    return page.route(url, async (route) => {
      if (isDropped || route.request().method() !== method) return route.fallback();
      isDropped = true;
      await route.fetch();
      await meanwhile();
      await route.abort();
    });
  }

  await check("outage: every view says that a frozen node's data is old, and recovers", async () => {
    await put("outage/k", "v");
    const page = await failing("");
    const visit = async (state, expect) => {
      for (const [name, text] of Object.entries(VIEWS)) {
        await page.evaluate((hash) => (location.hash = hash), name === "keys" ? `keys/${base64("outage/k")}` : name);
        await expect(`#view-${name}`, text, name);
        await page.screenshot({ path: `${OUT}/${state}-${name}.png` });
      }
    };
    await visit("healthy", (view, text) => shows(page, view, text));
    await frozen([1, 2], async (freeze) => {
      await waitHealth(page, "no quorum");
      await visit("no-quorum", (view, text, name) => shows(page, view, ["keys", "leases", "users", "functions"].includes(name) ? /Not loaded yet: .*majority/ : text));
      same("the banner while the node responds", await page.locator("#stale").textContent(), "");
      await page.evaluate(() => (location.hash = "cluster"));
      const frozenAt = Date.now();
      freeze(0);
      await waitHealth(page, "disconnected since");
      truth(`the page took ${Date.now() - frozenAt} ms`, Date.now() - frozenAt < 5000);
      truth(await page.title(), /^✕ disconnected since \d\d:\d\d:\d\d/.test(await page.title()));
      await visit("disconnected", () => shows(page, "#stale", /out of date.* since \d\d:\d\d:\d\d/));
      await page.evaluate(() => (location.hash = "cluster"));
      await shows(page, "#nodes", /(\? unknown.*){3}/);
      same("claims of health", (await page.locator("body").innerText()).match(/healthy|✓ up|nodes up/g), null);
      await page.evaluate(() => (location.hash = "users"));
    });
    await shows(page, "#view-users", VIEWS.users);
    await waitHealth(page, "healthy");
    same("the messages after the outage", await page.locator("#messages, #view-users > .warn").allInnerTexts(), ["", ""]);
  });

  await check("outage: a hidden tab's title does not claim health", async () => {
    const page = await open(browser, `${nodes[0]}/`);
    await waitHealth(page, "healthy");
    for (const [value, title] of [[true, /^\? not updated since/], [false, /^✓/]]) {
      await page.evaluate((hidden) => {
        Object.defineProperty(document, "hidden", { value: hidden, configurable: true });
        document.dispatchEvent(new Event("visibilitychange"));
      }, value);
      await eventually(`the title matches ${title}`, async () => title.test(await page.title()));
    }
  });

  await check("outage: a save without a quorum keeps its text, and is settled later", async () => {
    await put("outage/slow", "old");
    const { via, leader } = await status();
    if (via !== leader) await ask(`${nodes[0]}/cluster/nodes/${via}/transfer`, { method: "POST" });
    const page = await failing(`#keys/${base64("outage/slow")}`);
    await click(page, "Edit");
    await page.getByLabel("New value").fill("new");
    await frozen([1, 2], async () => {
      await page.keyboard.press("Control+Enter");
      await shows(page, "#progress", "Saving");
      truth("the text can change during the save", await page.getByLabel("New value").isDisabled());
      await shows(page, "#progress", "may have been applied");
      await page.screenshot({ path: `${OUT}/unconfirmed.png` });
    });
    await shows(page, "#notice", "Saved as revision");
    same("the versions", await versions("outage/slow"), ["new", "old"]);
  });

  await check("outage: a write whose reply is dropped is done, and only once", async () => {
    await put("outage/dropped", "old");
    const page = await failing(`#keys/${base64("outage/dropped")}`);
    await dropReply(page, "**/update*", "POST", () => put("outage/dropped", "later"));
    await click(page, "Edit");
    await page.getByLabel("New value").fill("mine");
    await click(page, "Save");
    await shows(page, "#notice", "Saved as revision");
    await shows(page, "#key-card pre", "later");
    await dropReply(page, "**/v3/kv/txn", "POST", () => put("outage/dropped", "again"));
    await click(page, "Delete");
    await shows(page, DIALOG, "outage/dropped");
    await submit(page);
    await shows(page, "#notice", "Key deleted");
    same("the versions", await versions("outage/dropped"), ["again", null, "later", "mine", "old"]);

    await page.goto(`${nodes[0]}/#users`);
    await dropReply(page, "**/role/add", "POST");
    await click(page, "Add a role");
    await submit(page, "dropped");
    await shows(page, "#notice", "Added the role");
    await json(`${nodes[0]}/v3/auth/role/delete`, { method: "POST", body: '{"role":"dropped"}' });

    await page.goto(`${nodes[0]}/#settings`);
    await dropReply(page, "**/cluster/config", "PATCH");
    await click(page, "Change backup-retention");
    await submit(page, "6d");
    await shows(page, "#notice", "Updated");
  });

  await check("outage: a large value is saved over a thin link", async () => {
    const page = await open(browser, `${nodes[0]}/#keys/${base64("outage/large")}`);
    await click(page, "Create key");
    await page.getByLabel("New value").fill("x".repeat(200000));
    const network = await page.context().newCDPSession(page);
    await network.send("Network.emulateNetworkConditions", { offline: false, latency: 0, downloadThroughput: -1, uploadThroughput: 16000 });
    await click(page, "Save");
    await shows(page, "#notice", "Saved");
  });

  await check("outage: a write without a reply is neither done nor refused", async () => {
    const page = await failing(`#keys/${base64("outage/unsent")}`);
    await page.route(/\/(write|kill)$/, (route) => route.abort());
    await click(page, "Create key");
    await page.getByLabel("New value").fill("kept");
    await click(page, "Save");
    await click(page, "Stop trying");
    await shows(page, "#notice", /^Outcome unknown/);
    same("the draft", await page.getByLabel("New value").inputValue(), "kept");
    await click(page, "Cancel");
    await page.getByRole("link", { name: "Cluster" }).click();
    await page.locator("#notice").waitFor({ state: "hidden" });
    await click(page, "Actions for n1");
    await page.getByRole("menuitem", { name: "Kill" }).click();
    await submit(page);
    await shows(page, "#notice", /^Kill n1: Outcome unknown/);
    await click(page, "Dismiss the message");
    await page.locator("#notice").waitFor({ state: "hidden" });
  });

  await check("outage: a form conflicts with a change of its own setting, and no other", async () => {
    await configure({ nodes: { n2: { "cache-bytes": "16MiB" } } });
    const page = await failing("#settings");
    await click(page, "Change cache-bytes");
    await page.getByLabel("Scope").selectOption("n2");
    same("the value of the node", await page.getByLabel("New value").inputValue(), "16MiB");
    await configure({ nodes: { n2: { "cache-bytes": "24MiB" } } });
    await shows(page, "#settings tr", "n2: 24MiB");
    await page.getByLabel("New value").fill("48MiB");
    await click(page, "Set");
    await shows(page, `${DIALOG} .bad`, "cache-bytes is now 24MiB");
    same("the input", await page.getByLabel("New value").inputValue(), "48MiB");
    await click(page, "Unset");
    await shows(page, "#notice", "Unset");

    await page.goto(`${nodes[0]}/#backups`);
    await click(page, "Configure");
    await configure({ cluster: { "quota-bytes": "3GiB" } });
    await page.getByLabel("Retention").fill("4d");
    await click(page, "Save");
    await shows(page, "#view-backups", "Retention4d");
    await configure({ cluster: { "quota-bytes": null } });
  });

  await check("outage: the undo of a plan is offered after a reload, and without its node", async () => {
    const records = Array.from({ length: 6000 }, (_, at) => JSON.stringify({ key: `outage/a/${at}`, value: "v" }));
    const imported = await json(`${nodes[0]}/plans/import`, { method: "POST", body: records.join("\n") });
    await json(`${nodes[0]}/plans/${imported.id}/apply`, { method: "POST" });
    const count = async (prefix, node = nodes[1]) => (await json(`${node}/keys?prefix=outage/`)).names.find(({ key }) => key === prefix)?.count ?? 0;
    await eventually("the keys are imported", async () => (await json(`${nodes[0]}/plans`)).plans.every(({ state }) => state !== "running"));
    for (const { id } of (await json(`${nodes[0]}/plans`)).plans) await json(`${nodes[0]}/plans/${id}`, { method: "DELETE" });
    const page = await failing("#keys");
    const rename = async (from, to) => {
      await click(page, "Rename or copy a prefix");
      await page.getByLabel("Prefix", { exact: true }).fill(from);
      await page.getByLabel("New prefix").fill(to);
      await submit(page);
      await shows(page, DIALOG, "6,000 keys to create");
    };
    // The node gets the confirmation, and the page never learns that.
    await page.route("**/apply", async (route) => {
      await route.fetch();
      await page.reload();
    }, { times: 1 });
    page.removeAllListeners("dialog").on("dialog", (dialog) => dialog.accept());
    await rename("outage/a/", "outage/b/");
    await submit(page);
    await shows(page, ".undo", "Done: 6,000 keys created, 6,000 keys deleted");
    same("the keys", [await count("outage/a/"), await count("outage/b/")], [0, 6000]);
    await click(page, "Dismiss");

    const [{ via }, other] = [await status(), new URL(nodes[1]).host];
    await rename("outage/b/", "outage/c/");
    // The node starts the plan, and dies before the page has heard of that.
    await page.route("**/plans", (route) => route.abort());
    await dropReply(page, "**/apply", "POST", async () => {
      await eventually("some keys are moved", () => count("outage/c/"));
      await fetch(`${nodes[0]}/cluster/nodes/${via}/kill`, { method: "POST" }).catch(() => {});
    });
    await submit(page);
    try {
      await click(page, "Stop trying");
      await page.unroute("**/plans");
      await shows(page, ".undo", "It is unknown how far");
      await page.screenshot({ path: `${OUT}/plan-without-node.png` });
      page.removeAllListeners("request");
      await eventually("the others have a leader", () => count("outage/c/").then(Boolean, () => false));
      await page.locator(`.undo a[href^="//${other}/"]`).click();
      await shows(page, DIALOG, "Undo: Rename outage/b/");
      await submit(page);
      await shows(page, ".undo", "Done: ");
      same("the keys after the undo", [await count("outage/b/"), await count("outage/c/")], [6000, 0]);
    } finally {
      await ask(`${nodes[1]}/cluster/nodes/${via}/start`, { method: "POST" });
      await eventually("the cluster is healthy", async () => (await status().catch(() => null))?.health.level === "healthy");
    }
    await page.goto(`${nodes[0]}/#keys`);
    await shows(page, ".undo", "The node does not know this change");
    await click(page, "Undo");
    await shows(page, "#notice", "No key would change");
    await ask(`${nodes[0]}/delete/outage/?prefix`, { method: "DELETE" });
  });
}
