// Operates the dashboard, mostly with key presses.

export const MARKUP = "<img src=x onerror=alert(1)>";

/** The dialog on top. */
export const DIALOG = "dialog:last-of-type";

export const click = (page, name) => page.getByRole("button", { name, exact: true }).last().click();

export const base64 = (text) => Buffer.from(text).toString("base64");

/** Waits until the open view has loaded. */
export async function loaded(page) {
  await page.locator(".managed:not([hidden]) .stack:not([aria-busy]) > *").first().waitFor();
}

/** Moves to a control with Tab or the arrow keys, and presses Enter. */
export async function activate(page, name, role = "button") {
  await page.locator(`.stack[aria-busy]:visible, ${DIALOG} [aria-busy]`).first().waitFor({ state: "detached" });
  const target = page.getByRole(role, { name, exact: true }).last();
  for (let presses = 0; presses < 200; presses += 1) {
    const position = await target.evaluate((element) => element.compareDocumentPosition(document.activeElement));
    if (position === 0) return page.keyboard.press("Enter");
    const isAfter = position & 4;
    await page.keyboard.press(role === "menuitem" ? "ArrowDown" : isAfter ? "Shift+Tab" : "Tab");
  }
  throw new Error(`the keyboard does not reach ${name}`);
}

export async function choose(page, subject, item) {
  await activate(page, `Actions for ${subject}`);
  await activate(page, item, "menuitem");
}

/** Types into the fields of the dialog, and presses Enter in the last of them. */
export async function submit(page, ...values) {
  await page.locator(`${DIALOG} form:not([aria-busy])`).waitFor();
  for (const [index, value] of values.entries()) {
    if (index) await page.keyboard.press("Tab");
    const isChoice = await page.evaluate(() => document.activeElement.matches("select"));
    await (isChoice ? page.keyboard.type(value) : page.keyboard.insertText(value));
  }
  await page.keyboard.press("Enter");
}

export const shows = (page, selector, text) => page.locator(`${selector}:visible`, { hasText: text }).first().waitFor();

/** Sends a request as the page's user. */
export const call = (page, path, body) => page.evaluate(async (request) => (await import("/page/api.js")).query(...request), [path, body]);

/** Checks that the view fits both screens and has made no element of `MARKUP`, and saves screenshots. */
export async function capture({ fits, same, LAPTOP, PHONE, OUT }, page, name) {
  same("images", await page.locator("img").count(), 0);
  for (const viewport of [PHONE, LAPTOP]) {
    await page.setViewportSize(viewport);
    await page.evaluate(() => scrollTo(0, 0));
    await fits(page);
    await page.screenshot({ path: `${OUT}/${name}-${viewport.width}.png` });
  }
}
