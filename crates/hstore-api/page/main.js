// The page: views by the part of the address behind the hash, one stream of events for all of them.

import { ask, isSignedIn, signIn, signOut, whenAsked } from "./api.js";
import { backups } from "./backups.js";
import { drawCharts } from "./charts.js";
import { begin, cluster, end, follow } from "./cluster.js";
import { credentials, notice } from "./dialog.js";
import { doctor } from "./doctor.js";
import { $ } from "./dom.js";
import { drawEvents } from "./events.js";
import { functions } from "./functions.js";
import { drawHealth } from "./health.js";
import { beginKeys, closeKeys, openKeys } from "./keys.js";
import { leases } from "./leases.js";
import { closeLoad, openLoad } from "./load.js";
import { beginLogs, closeLogs, openLogs } from "./logs.js";
import { beginNodes, drawNodes } from "./nodes.js";
import { drawPicture } from "./picture.js";
import { beginSettings, closeSettings, openSettings } from "./settings.js";
import { users } from "./users.js";

const VIEWS = {
  cluster: { open: draw, close() {} },
  keys: { open: openKeys, close: closeKeys },
  logs: { open: openLogs, close: closeLogs },
  load: { open: openLoad, close: closeLoad },
  settings: { open: openSettings, close: closeSettings },
  leases, functions, users, backups, doctor,
};

const NO_QUORUM = "This node cannot reach a quorum, which it needs to check a password. Try again, open another member's dashboard, " +
  "use a client certificate, or run hstore-cli doctor on a member's host.";

let view = null;
let drawing = false;

function draw() {
  drawHealth();
  if (view !== "cluster" || document.hidden) return;
  drawPicture();
  drawNodes();
  drawCharts();
  drawEvents(cluster.state?.events);
}

/** Draws once, however much came since the last time. */
function soon() {
  if (drawing) return;
  drawing = true;
  requestAnimationFrame(() => {
    drawing = false;
    draw();
  });
}

function go() {
  const [name, ...rest] = location.hash.slice(1).split("/");
  const wanted = Object.hasOwn(VIEWS, name) ? name : "cluster";
  if (wanted !== view) {
    if (view) VIEWS[view].close();
    view = wanted;
    for (const other of Object.keys(VIEWS)) $(`view-${other}`).hidden = other !== wanted;
    for (const link of document.querySelectorAll("nav a")) {
      if (link.hash === `#${wanted}`) link.setAttribute("aria-current", "page");
      else link.removeAttribute("aria-current");
    }
  }
  if (!cluster.signedOut) VIEWS[wanted].open(rest.join("/"));
}

async function whoIsThere(refused) {
  cluster.signedOut = $("sign-in").hidden = true;
  end();
  VIEWS[view].close();
  drawHealth();
  let why = { text: isSignedIn() ? refused.message : "This cluster requires authentication.", bad: isSignedIn() };
  signOut();
  for (;;) {
    const given = await credentials(why);
    if (!given) break;
    try {
      await signIn(given.name, given.password);
      break;
    } catch (wrong) {
      why = { text: wrong.code === "no_quorum" ? NO_QUORUM : wrong.message, bad: true };
    }
  }
  cluster.signedOut = $("sign-out").hidden = $("main").hidden = !isSignedIn();
  $("sign-in").hidden = isSignedIn();
  if (cluster.signedOut) {
    $("sign-in").focus();
    return notice("You must sign in to use the dashboard.", true);
  }
  notice("");
  begin();
  go();
}

/** What a demo adds to the page, where this node is one. */
async function demo() {
  try {
    // A node that is no demo says that it has nothing to say.
    if ((await ask("/demo/state")).status !== 200) return;
  } catch {
    return;
  }
  $("view-cluster").append($("events"));
  $("view-cluster").classList.remove("columns");
  document.addEventListener("demo-state", ({ detail }) => {
    const moved = detail.leader !== null && detail.leader !== cluster.demo?.leader;
    cluster.demo = detail;
    // The demo proxies to the leader. The former one may be paused or cut off, with its stream still open.
    if (moved && !cluster.signedOut && !document.hidden) {
      end();
      begin();
    }
    soon();
  });
  await import("/demo.js");
}

whenAsked((refused) => cluster.signedOut || whoIsThere(refused));
$("sign-in").addEventListener("click", whoIsThere);
// Following this link would select a view.
document.querySelector(".skip").addEventListener("click", (event) => {
  event.preventDefault();
  $("main").focus();
});
follow(soon);
$("sign-out").hidden = !isSignedIn();
$("sign-out").addEventListener("click", () => {
  signOut();
  location.reload();
});
beginNodes();
beginKeys();
beginLogs();
beginSettings();
addEventListener("hashchange", go);
addEventListener("resize", soon);
document.addEventListener("visibilitychange", () => {
  if (document.hidden) end();
  else if (!cluster.signedOut) begin();
});
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", soon);
go();
begin();
demo();
// Times go on when nothing else does.
setInterval(() => cluster.state && soon(), 1000);
