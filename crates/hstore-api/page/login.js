// The login of this tab, and the one owner of everything that was loaded under it.
//
// Invariants:
// - The page shows data of only one user and one cluster. If either changes, or the user loses a
//   permission, the document is emptied and loaded again, which no view can outlast.
// - A draft, and a key in the address, return only to their user. Without authentication, they belong to anyone.

import { freeze, hasCode, messageOf, NEEDS_LEADER, query, useLogin } from "./api.js";
import { confirmed, prompt } from "./dialog.js";
import { $, h, put } from "./dom.js";
import { notice } from "./notice.js";
import { bytesSpan, covers, toSpan } from "./spans.js";
import { plain } from "./text.js";
import { isWriting, write } from "./write.js";

/**
 * @typedef {import("./spans.js").Span} Span
 * @typedef {{ user: string | null, cluster: string }} Author
 * @typedef {{ key: Uint8Array, revision?: number }} Draft
 * @typedef {Author & { auth_enabled: boolean, may_administer: boolean, may_back_up: boolean, readable: Span[], writable: Span[] }} Caller
 * @typedef {{ draft: () => Draft | null, restore: (draft: any) => void, signedIn: () => void, signedOut: () => void }} Page
 */

const TOKEN = "hstore-token";

/** The caller to whom the rest of the session storage belongs. */
const OWNER = "hstore-owner";

const RENEWAL_MS_MAX = 60000;
const RENEWAL_RETRY_MS = 5000;

const NO_QUORUM =
  "This node cannot reach a quorum, which it needs to check a password. Try again, open another member's dashboard, " +
  "use a client certificate, or run hstore-cli doctor on a member's host.";

const IF_COPIED = "If someone may have copied the login, change your password.";

/** @type {Record<string, string>} */
const SIGNED_OUT = {
  cluster: "You have signed out.",
  node:
    "You have signed out on this node only, because the cluster has no quorum or is not fully upgraded. " +
    `The node tells the other members as soon as it can, unless it restarts first. ${IF_COPIED}`,
  repeated: `You have signed out on this node. Its reply was lost, so the other members may not know. ${IF_COPIED}`,
  unknown: `This tab has dropped the login, but the node has not confirmed its end. ${IF_COPIED}`,
};

/** @type {Caller} */
export const caller = {
  user: null,
  cluster: "",
  auth_enabled: false,
  may_administer: false,
  may_back_up: false,
  readable: [],
  writable: [],
};

/** `ended` lasts until the document is replaced. @type {{ state: "unknown" | "signed in" | "signed out" | "ended" }} */
export const login = { state: "unknown" };

/** What the previous document of this tab has left. @type {{ author?: Author, message?: string, draft?: Draft | null }} */
let handover = history.state ?? {};
history.replaceState({ author: handover.author }, "");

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
  const reload = h("button", { type: "button", onclick: () => location.reload() }, "Reload");
  $("stale").hidden = true;
  put(
    document.body,
    $("messages"),
    h("main", {}, h("p", { class: "card", role: "status" }, plain(message), " ", reload)),
  );
  notice("");
}

/** Starts over in a new document. @param {string} message */
function restart(message, draft = page.draft()) {
  wipe(message);
  history.replaceState({ author: history.state?.author, message, draft }, "");
  location.reload();
}

function clearStorage() {
  for (const name of Object.keys(sessionStorage)) if (name !== TOKEN) sessionStorage.removeItem(name);
}

const clearAddress = () => history.replaceState(null, "", location.hash.split("/")[0] || location.pathname);

/** @param {Author} author */
const isOwn = ({ user, cluster }) => cluster === caller.cluster && (user === caller.user || !user || !caller.user);

/** Marks the current entry of the tab's history as the caller's. That of another user loses its key. */
export function claimAddress() {
  if (!isOwn(history.state?.author ?? caller)) clearAddress();
  history.replaceState({ author: { user: caller.user, cluster: caller.cluster } }, "");
}

/** Takes in a `caller` event. @type {(described: any, cluster: string) => void} */
export function acceptCaller(described, cluster) {
  /** @type {Caller} */
  const next = {
    ...described,
    cluster,
    readable: described.readable.map(toSpan),
    writable: described.writable.map(toSpan),
  };
  /** @type {Caller} */
  const before = JSON.parse(sessionStorage.getItem(OWNER) ?? "null") ?? next;
  const isOther = before.user !== next.user || before.cluster !== cluster;
  const cause = isOther ? "the user or the cluster has changed" : hasLost(before, next) && "you have lost a permission";
  if (cause) clearStorage();
  sessionStorage.setItem(OWNER, JSON.stringify(next));
  if (!next.auth_enabled) sessionStorage.removeItem(TOKEN);
  if (cause && login.state === "signed in") return restart(`The page was loaded again, because ${cause}.`);
  Object.assign(caller, next);
  login.state = "signed in";
  put($("user"), next.user && ["Signed in as ", h("strong", {}, plain(next.user))]);
  $("sign-out").hidden = !token();
  takeOver();
}

/** @type {(before: Caller, next: Caller) => boolean} */
const hasLost = (before, next) =>
  (before.may_administer && !next.may_administer) ||
  (before.may_back_up && !next.may_back_up) ||
  before.readable.some((span) => !covers(next.readable, span)) ||
  before.writable.some((span) => !covers(next.writable, span));

function takeOver() {
  const { author, message, draft } = handover;
  const messages = [message];
  handover = {};
  if (draft && author && isOwn(author)) {
    // The edit of a stored value contains that value.
    if (may(draft.revision ? "readable" : "writable", draft.key)) page.restore(draft);
    else messages.push("Your unsaved edit is gone, because you no longer have access to its key.");
  }
  if (messages.some(Boolean)) notice(messages.join(" ").trim(), true);
}

/** @param {import("./api.js").Refusal} refusal */
function rejected(refusal) {
  if (login.state === "signed out") return;
  const message = token() || caller.user ? `Your login has ended: ${refusal.message}` : "";
  sessionStorage.removeItem(TOKEN);
  if (login.state === "signed in") return restart(message);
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
  clearStorage();
  clearAddress();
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
  if (result === "unknown") wipe(SIGNED_OUT.unknown);
  else restart(SIGNED_OUT[result], null);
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
  // The Back button can revive a document, also after another user has signed in.
  addEventListener("pagehide", () => wipe(""));
  addEventListener("pageshow", ({ persisted }) => persisted && location.reload());
  // Browsers do not freeze a background tab that holds a lock, so its renewals continue.
  navigator.locks?.request("hstore-login", { mode: "shared" }, () => new Promise(() => {}));
}
