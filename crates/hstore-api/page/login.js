// The login of this tab, and the one owner of everything that was loaded under it.
//
// Invariants:
// - The page shows data of only one user and one cluster. If either changes, or the user loses a
//   permission, the document is emptied and loaded again, which no view can outlast.
// - A draft is returned only to the user who wrote it.

import { freeze, hasCode, messageOf, NEEDS_LEADER, query, useLogin } from "./api.js";
import { confirmed, prompt } from "./dialog.js";
import { $, h, put } from "./dom.js";
import { notice } from "./notice.js";
import { bytesSpan, covers, toSpan } from "./spans.js";
import { plain } from "./text.js";
import { isWriting, write } from "./write.js";

/**
 * @typedef {import("./spans.js").Span} Span
 * @typedef {{ user: string | null, auth_enabled: boolean, may_administer: boolean, may_back_up: boolean, readable: Span[], writable: Span[] }} Caller
 * @typedef {{ draft: () => unknown, restore: (draft: any) => void, signedIn: () => void, signedOut: () => void }} Page
 */

const TOKEN = "hstore-token";

/** The user and the cluster to which the rest of the session storage belongs. */
const OWNER = "hstore-owner";

const RENEWAL_MS_MAX = 60000;
const RENEWAL_RETRY_MS = 5000;

const NO_QUORUM =
  "This node cannot reach a quorum, which it needs to check a password. Try again, open another member's dashboard, " +
  "use a client certificate, or run hstore-cli doctor on a member's host.";

/** @type {Record<string, string>} */
const SIGNED_OUT = {
  cluster: "You have signed out.",
  node:
    "You have signed out on this node only, because the cluster has no quorum or is not fully upgraded. " +
    "The other members may accept the login for up to 15 minutes.",
  repeated:
    "You have signed out on this node. Its reply was lost, so the other members may accept the login for up to 15 minutes.",
  unknown: "This tab has dropped the login, but the node has not confirmed its end. It expires within 15 minutes.",
};

/** @type {Caller} */
export const caller = {
  user: null,
  auth_enabled: false,
  may_administer: false,
  may_back_up: false,
  readable: [],
  writable: [],
};

/** `ended` lasts until the document is replaced. @type {{ state: "unknown" | "signed in" | "signed out" | "ended" }} */
export const login = { state: "unknown" };

/** What the previous document of this tab has left. @type {{ message?: string, draft?: unknown }} */
let handover = history.state ?? {};
history.replaceState(null, "");

/** @type {Page} */
let page;
let renewal = 0;

const token = () => sessionStorage.getItem(TOKEN);

/** @type {(access: "readable" | "writable", key: Uint8Array) => boolean} */
export const may = (access, key) => covers(caller[access], bytesSpan(key));

/** Returns why the user may not administer the cluster, if so. */
export const unlessRoot = () => (caller.may_administer ? "" : "requires the root role");

/** Removes everything from the document, and stops all work. @param {string} message */
function wipe(message) {
  login.state = "ended";
  page.signedOut();
  freeze();
  document.title = "hstore";
  put(document.body, h("main", {}, h("p", { class: "card", role: "status" }, plain(message))), $("messages"));
  notice("");
}

/** Starts over in a new document. @type {(message: string, draft?: unknown) => void} */
function restart(message, draft) {
  wipe(message);
  history.replaceState({ message, draft }, "");
  location.reload();
}

/** Forgets what the tab has stored for a user, including the key in the address. */
function forget() {
  for (const name of Object.keys(sessionStorage)) if (name !== TOKEN) sessionStorage.removeItem(name);
  history.replaceState(null, "", location.hash.split("/")[0] || location.pathname);
}

/** Takes in a `caller` event. @type {(described: any, clusterId: string) => void} */
export function acceptCaller(described, clusterId) {
  /** @type {Caller} */
  const next = { ...described, readable: described.readable.map(toSpan), writable: described.writable.map(toSpan) };
  const owner = JSON.stringify([next.user, clusterId]);
  const isOther = owner !== (sessionStorage.getItem(OWNER) ?? owner);
  if (isOther) forget();
  sessionStorage.setItem(OWNER, owner);
  if (!next.auth_enabled) sessionStorage.removeItem(TOKEN);
  const isFirst = login.state !== "signed in";
  if (!isFirst && isOther) return restart("The page was loaded again, because the user or the cluster has changed.");
  if (!isFirst && hasLost(next))
    return restart("The page was loaded again, because you have lost a permission.", page.draft());
  Object.assign(caller, next);
  login.state = "signed in";
  put($("user"), next.user && ["Signed in as ", h("strong", {}, plain(next.user))]);
  $("sign-out").hidden = !token();
  if (!isFirst) return;
  if (handover.message) notice(handover.message, true);
  if (handover.draft && !isOther) page.restore(handover.draft);
  handover = {};
}

/** @param {Caller} next */
const hasLost = (next) =>
  (caller.may_administer && !next.may_administer) ||
  (caller.may_back_up && !next.may_back_up) ||
  caller.readable.some((span) => !covers(next.readable, span)) ||
  caller.writable.some((span) => !covers(next.writable, span));

/** @param {import("./api.js").Refusal} refusal */
function rejected(refusal) {
  if (login.state === "signed out") return;
  const message = token() || caller.user ? `Your login has ended: ${refusal.message}` : "";
  sessionStorage.removeItem(TOKEN);
  if (login.state === "signed in") return restart(message, page.draft());
  handover.message = message || handover.message;
  signIn();
}

async function signIn() {
  login.state = "signed out";
  page.signedOut();
  $("sign-in").hidden = true;
  const fields = [
    { name: "name", label: "User", required: true, autocomplete: "username" },
    { name: "password", label: "Password", type: "password", autocomplete: "current-password" },
  ];
  const text = plain(handover.message || "This cluster requires authentication.");
  const isDone = await prompt({ title: "Sign in", text, submit: "Sign in", fields }, async ({ name, password }) => {
    const issued = await query("/login", { name, password }, { headers: NEEDS_LEADER }).catch((error) => {
      if (!hasCode(error, "auth_not_enabled"))
        throw new Error(hasCode(error, "no_quorum") ? NO_QUORUM : messageOf(error));
    });
    if (issued) keep(issued);
  });
  if (!isDone) {
    $("sign-in").hidden = false;
    $("sign-in").focus();
    return notice("You must sign in to use the dashboard.", true);
  }
  handover.message = "";
  login.state = "unknown";
  notice("");
  page.signedIn();
}

/** @param {{ token: string, expires_in_s: number }} issued */
function keep(issued) {
  sessionStorage.setItem(TOKEN, issued.token);
  renewIn(Math.min(Math.max((issued.expires_in_s * 1000) / 3, 1000), RENEWAL_MS_MAX));
}

/** @param {number} ms */
function renewIn(ms) {
  clearTimeout(renewal);
  renewal = window.setTimeout(async () => {
    const renewed = token();
    if (!renewed) return;
    const issued = await query("/login/renew", undefined).catch(() => null);
    if (renewed !== token()) return;
    if (issued) keep(issued);
    else renewIn(RENEWAL_RETRY_MS);
  }, ms);
}

async function signOut() {
  const question = { title: "Sign out?", text: "Your unsaved changes will be lost.", submit: "Sign out", danger: true };
  if ((page.draft() || isWriting()) && !(await confirmed(question))) return;
  const ended = String(token());
  sessionStorage.removeItem(TOKEN);
  forget();
  wipe("This tab has dropped the login.");
  const options = {
    method: "DELETE",
    token: ended,
    isDone: (/** @type {{ status: number }} */ { status }) => status === 401,
  };
  const result = await write("Signing out", "/login", options).then(
    (response) => response?.ended_on ?? "repeated",
    (error) => (error.status === 401 ? "cluster" : "unknown"),
  );
  // Without the node, a reload would replace the message with the browser's error.
  (result === "unknown" ? wipe : restart)(SIGNED_OUT[result]);
}

/** @param {Page} owner */
export function beginLogin(owner) {
  page = owner;
  useLogin({ token, rejected });
  renewIn(0);
  $("sign-in").addEventListener("click", signIn);
  $("sign-out").addEventListener("click", signOut);
  addEventListener(
    "beforeunload",
    (event) => login.state !== "ended" && (page.draft() || handover.draft || isWriting()) && event.preventDefault(),
  );
  // Browsers do not freeze a background tab that holds a lock, so its renewals continue.
  navigator.locks?.request("hstore-login", { mode: "shared" }, () => new Promise(() => {}));
}
