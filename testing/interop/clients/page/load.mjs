// Checks the Load view, with the helpers of check.mjs.

export async function checkLoad({ browser, nodes, open, ask, inPath, eventually, same, fits, PHONE, OUT }) {
  const page = await open(browser, `${nodes[0]}/#load`);
  const prefix = "<img src=x onerror=alert(1)>\u202e/";
  const heaviest = page.locator("#load-prefixes tbody td").first();
  await eventually("a prefix that is written through another node is listed first", async () => {
    await ask(`${nodes[1]}/write/${inPath(`${prefix}1`)}`, { method: "PUT", body: "v".repeat(50000) });
    return (await heaviest.textContent()).startsWith("<img src=x onerror=alert(1)>")
      && (await heaviest.locator(".escape").count()) === 1
      && (await page.locator("#load-clients").textContent()).includes("127.0.0.1");
  });
  same("images", await page.locator("#view-load img").count(), 0);
  await page.screenshot({ path: `${OUT}/load.png` });
  await page.setViewportSize(PHONE);
  await fits(page);
  await ask(`${nodes[1]}/v3/kv/deleterange`, { method: "POST", body: JSON.stringify({ key: Buffer.from(`${prefix}1`).toString("base64") }) });
}
