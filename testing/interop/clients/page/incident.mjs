// Checks what a dashboard shows when it is opened after a failure.

import { activate, capture, shows } from "./keyboard.mjs";

export async function checkIncident(helpers) {
  const { browser, nodes, check, open, json, same, eventually, onFirstScreen, waitHealth } = helpers;
  const status = (node) => json(`${node}/cluster/status`).catch(() => null);

  await check("incident: earlier events outlast a restart, and doctor names the node that is down", async () => {
    const { members } = await status(nodes[0]);
    const act = (index, action) => json(`${nodes[0]}/cluster/nodes/${members[index].id}/${action}`, { method: "POST" });
    const recorded = (node, text) => eventually(text, async () => (await status(node))?.events.some((event) => event.text === text));
    await recorded(nodes[0], "n2 started");
    await act(1, "restart");
    await recorded(nodes[1], "n2 restarted");
    await act(2, "kill");
    try {
      await recorded(nodes[1], "n3 is unreachable");
      const page = await open(browser, `${nodes[1]}/`);
      for (const text of ["n2 joined", "n3 joined", "n2 restarted", "n3 is unreachable", "n1 elected leader in term 1"]) await shows(page, "#happenings li", text);
      same("the joins", await page.locator("#happenings li", { hasText: "joined" }).count(), 2);
      await waitHealth(page, "1 node is unreachable");
      for (const panel of ["#charts", "#events", "#nodes"]) await onFirstScreen(page, panel);
      await capture(helpers, page, "incident");
      const day = page.waitForResponse(`**/nodes/${members[0].id}/past?span=day`);
      await page.getByLabel("Time span").press("ArrowDown");
      same("the interval of another member's day", (await json((await day).url())).interval_ms, 120000);
      await shows(page, "#charts .key", /^writes \d/);
      await activate(page, "Doctor", "link");
      await shows(page, "#view-doctor tr", "node_downn3 is down");
      await capture(helpers, page, "doctor");
    } finally {
      await act(2, "start");
      await eventually("the cluster is healthy", async () => (await status(nodes[0])).health.level === "healthy");
    }
  });

  await check("incident: a demo's header does not repeat the view of a deposed leader", async () => {
    const page = await open(browser, `${nodes[0]}/#keys`);
    await waitHealth(page, "healthy");
    await page.evaluate(async () => {
      (await import("/page/cluster.js")).cluster.demo = { term: 999, leader: 9, members: [{ id: 9, name: "n9" }] };
    });
    await waitHealth(page, "connecting to the new leader n9");
    await shows(page, "#facts", "Leadern9Term999");
  });
}
