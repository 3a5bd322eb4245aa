// Checks forms, and the views of leases, locks, functions and backups.

import { execFileSync } from "node:child_process";
import { createHash } from "node:crypto";
import fs from "node:fs";
import { activate, base64, capture, choose, loaded, MARKUP, shows, submit } from "./keyboard.mjs";

/** (module (memory (export "memory") 1) (func (export "change"))) */
const MODULE = Buffer.from("0061736d01000000010401600000030201000503010001071302066d656d6f72790200066368616e676500000a040102000b", "hex");

export async function checkViews(helpers) {
  const { browser, nodes, check, open, json, same, truth, eventually, OUT } = helpers;
  const post = (path, body) => json(nodes[0] + path, { method: "POST", body: JSON.stringify(body) });

  await check("keyboard: a described setting and a key are edited", async () => {
    const page = await open(browser, `${nodes[0]}/#settings`);
    await shows(page, "#settings .description", "Size of the read cache");
    same("the settings without a description", await page.locator("#settings .description:empty").count(), 0);
    await activate(page, "Change backup-retention");
    await submit(page, "5d");
    await shows(page, "#settings tr", "backup-retention5d");
    same("the focus", await page.locator(":focus").getAttribute("aria-label"), "Change backup-retention");
    await activate(page, "Keys", "link");
    await activate(page, "New key");
    await page.keyboard.type("typed\n");
    await page.getByRole("textbox", { name: "New value" }).waitFor();
    await page.keyboard.type("a\nb");
    await page.keyboard.press("Control+Enter");
    await shows(page, "#notice", "Saved");
    same("the value", (await json(`${nodes[0]}/read/typed`)).value, "a\nb");
    await page.getByRole("button", { name: "Delete", exact: true }).focus();
    for (let repeat = 0; repeat < 2; repeat += 1) await page.keyboard.down("Enter");
    await page.keyboard.up("Enter");
    truth("a held Enter key confirmed the dialog", await page.locator("dialog:last-of-type").isVisible());
    await submit(page);
    await shows(page, "#notice", "Key deleted");
  });

  await check("keyboard: revoking a lease passes its lock to the next in the queue", async () => {
    // These IDs are equal as JavaScript numbers, and the holder's key sorts last.
    const [holder, waiter] = ["9223372036854775807", "9223372036854775806"];
    for (const ID of [holder, waiter]) await post("/v3/lease/grant", { ID, TTL: 900 });
    const campaign = (lease, value) => post("/v3/election/campaign", { name: base64(`jobs/${MARKUP}`), lease, value: base64(value) });
    await campaign(holder, "host-a");
    const waiting = campaign(waiter, "host-b").catch((error) => error);
    await eventually("the second waits", async () => (await post("/v3/lease/timetolive", { ID: waiter, keys: true })).keys);
    const page = await open(browser, `${nodes[0]}/#leases`);
    await loaded(page);
    const cell = (column) => page.locator(`td[data-column="${column}"]`).textContent();
    same("the lock", await Promise.all(["Holder's lease", "Value", "Waiting"].map(cell)), ["7fffffffffffffff", "host-a", "1"]);
    await capture(helpers, page, "leases");
    await choose(page, `the lock jobs/${MARKUP}`, "Revoke");
    await submit(page);
    await shows(page, "#view-leases td", "host-b");
    same("the new leader", (await waiting).leader.lease, waiter);
    await post("/v3/lease/revoke", { ID: waiter });
  });

  await check("keyboard: the most leases that a cluster can have need few rows and requests", async () => {
    const page = await open(browser, `${nodes[0]}/#keys`);
    let requests = 0;
    await page.route("**/v3/lease/leases", (route) => route.fulfill({ json: { leases: Array.from({ length: 200000 }, (_, at) => ({ ID: String(at + 1) })) } }));
    await page.route("**/v3/lease/timetolive", (route) => {
      const { ID, keys } = route.request().postDataJSON();
      const length = keys ? { 1: 50000, 2: 1000 }[ID] ?? 1 : 0;
      requests += 1;
      return route.fulfill({ json: { TTL: "9", grantedTTL: "10", keys: Array.from({ length }, (_, at) => base64(`services/web-${at}`)) } });
    });
    await activate(page, "Leases", "link");
    for (const text of ["1–20 of 200,000", "too many to list", "and 995 more", "only 499 of 200,000"]) await shows(page, "#view-leases", text);
    truth(`${requests} requests`, requests < 530);
    same("claims about locks", await page.getByText("No locks.").count(), 0);
    await capture(helpers, page, "many-leases");
    await activate(page, "Next leases");
    await shows(page, "#view-leases", "21–40 of 200,000");
    same("the rows", await page.locator("#view-leases tbody tr").count(), 20);
    await page.getByLabel("Filter leases").fill("30D40");
    await shows(page, "#view-leases", "1–1 of 1");
  });

  await check("keyboard: a function is added, replaced and removed", async () => {
    const page = await open(browser, `${nodes[0]}/#functions`, { expected: ["/functions/"] });
    const upload = async (buffer) => {
      await page.getByLabel("Module").setInputFiles({ name: "noop.wasm", mimeType: "application/wasm", buffer });
      await submit(page, "noop", "");
    };
    await activate(page, "Add a function");
    await upload(Buffer.from("no module"));
    await page.locator("dialog:last-of-type .bad").waitFor();
    await upload(MODULE);
    await shows(page, "#view-functions td", createHash("sha256").update(MODULE).digest("hex"));
    await capture(helpers, page, "functions");
    await activate(page, "Add a function");
    await upload(Buffer.concat([MODULE, Buffer.from("00020178", "hex")]));
    await activate(page, "Replace");
    await shows(page, "#view-functions td", `${MODULE.length + 4} B`);
    await choose(page, "the function noop", "Remove");
    await submit(page);
    await shows(page, "#view-functions", "No functions.");
  });

  await check("keyboard: the continuous backup is turned on and off", async () => {
    const location = `${OUT}/backup`;
    fs.rmSync(location, { recursive: true, force: true });
    fs.mkdirSync(location);
    const page = await open(browser, `${nodes[0]}/#backups`, { expected: ["/cluster/config"] });
    await activate(page, "Configure");
    await submit(page, "relative");
    await shows(page, "dialog:last-of-type .bad", "absolute path");
    await submit(page, location);
    await shows(page, "#notice", "Updated");
    await eventually("the backup is up to date", async () => {
      await activate(page, "Refresh");
      await loaded(page);
      return page.getByText("up to date").isVisible();
    });
    await shows(page, "#facts", /Backup.* old/);
    await capture(helpers, page, "backups");
    await activate(page, "Configure");
    await submit(page, "off");
    await shows(page, "#view-backups dl", "Stateoff");
  });
}

export async function checkSnapshot({ browser, nodes, open, json, same, truth }) {
  const identity = execFileSync("age-keygen", { encoding: "utf8", stdio: "pipe" });
  const page = await open(browser, `${nodes[0]}/#backups`);
  for (const recipient of [/age1\w+/.exec(identity)[0], null]) {
    await json(`${nodes[0]}/cluster/config`, { method: "PATCH", body: JSON.stringify({ cluster: { "backup-recipients": recipient } }) });
    await activate(page, "Save snapshot");
    await shows(page, "dialog:last-of-type", recipient ? "It is encrypted" : "It is not encrypted");
    const [download] = await Promise.all([page.waitForEvent("download"), submit(page)]);
    same("the extension", download.suggestedFilename().split(".").at(-1), recipient ? "age" : "snapshot");
    const file = await download.path();
    const data = recipient ? execFileSync("age", ["--decrypt", "-i", "-", file], { input: identity, maxBuffer: 1 << 28 }) : fs.readFileSync(file);
    truth("the checksum is wrong", createHash("sha256").update(data.subarray(0, -32)).digest().equals(data.subarray(-32)));
  }
}
