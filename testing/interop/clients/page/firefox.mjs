// A short form of the checks, in Firefox.

import { base64, click, DIALOG, shows } from "./keyboard.mjs";

const { FIREFOX, TLS_NODE, TLS_PASSWORD } = process.env;

/** Firefox logs an abort in the middle of a response, even if the page catches it. An uncaught one has another name. */
const isCaughtAbort = ({ name, message }) =>
  name === "Failed to read data from the ReadableStream" && message.includes("AbortError");

export async function checkFirefox({ firefox, same, waitHealth, LAPTOP }) {
  // Debian's build has no patches for Playwright, so it is driven over WebDriver BiDi.
  // From version 1.65 on, Playwright needs a command that Firefox 153 lacks.
  const browser = await firefox.launch({ channel: "moz-firefox", executablePath: FIREFOX });
  try {
    const page = await (await browser.newContext({ viewport: LAPTOP, ignoreHTTPSErrors: true })).newPage();
    const errors = [];
    page.on("pageerror", (error) => isCaughtAbort(error) || errors.push(error.message));
    await page.goto(`https://${TLS_NODE}/#keys/${base64("firefox/a")}`);
    await page.getByLabel("User", { exact: true }).fill("admin");
    await page.getByLabel("Password").fill(TLS_PASSWORD);
    await page.keyboard.press("Enter");
    await waitHealth(page, "healthy");
    await click(page, "Create key");
    await page.getByLabel("New value").fill("é");
    await click(page, "Save");
    await shows(page, "#notice", "Saved");
    await click(page, "Rename or copy");
    await page.getByLabel("New name").fill("firefox/b");
    await click(page, "Preview");
    await shows(page, DIALOG, "1 key to create");
    await click(page, "Rename");
    await shows(page, "#key-name", "firefox/b");
    await page.reload();
    await shows(page, "#key-card pre", "é");
    await page.getByRole("button", { name: "Undo" }).first().click();
    await shows(page, DIALOG, "1 key to create");
    await click(page, "Undo");
    await shows(page, "#key-card", "deleted");
    for (const name of ["Leases", "Functions", "Users", "Backups", "Doctor", "Settings"]) {
      await page.getByRole("link", { name, exact: true }).click();
      await shows(page, `#view-${name.toLowerCase()}`, "as of");
    }
    await click(page, "Sign out");
    await shows(page, DIALOG, "You have signed out.");
    same("the errors", errors, []);
  } finally {
    await browser.close();
  }
}
