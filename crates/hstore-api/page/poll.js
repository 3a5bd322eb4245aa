// Keeps a panel current by reading it again, and says so when that fails.
//
// A watch would send every value that is written, and stays silent on a node that is cut off.

import { put } from "./dom.js";
import { isDenied } from "./lease.js";
import { plain } from "./text.js";
import { messageOf } from "./view.js";

const PAUSE_MS_MIN = 1000;
const PAUSE_MS_MAX = 30000;

/** The pause as a multiple of the time that a read took, which limits the load on the node. */
const PAUSE_FACTOR = 4;

const SLOW_MS = 3000;

/**
 * Runs `update` repeatedly between `restart` and `stop`, except in a hidden tab. Both abort the
 * current run, so an older read never replaces a newer one.
 * @param {HTMLElement} warning
 * @param {(signal: AbortSignal) => Promise<void>} update
 */
export function poller(warning, update) {
  /** @type {AbortController | null} */
  let running = null;

  /** @param {string} text */
  const warn = (text) => text === warning.textContent || put(warning, text && plain(text));

  async function restart() {
    running?.abort();
    const { signal } = (running = new AbortController());
    if (document.hidden) return;
    const started = performance.now();
    const slow = setTimeout(() => signal.aborted || warning.textContent || warn("This may be outdated: waiting for the node."), SLOW_MS);
    let [pause, problem] = [PAUSE_MS_MIN, ""];
    try {
      await update(signal);
      pause = Math.min(Math.max(pause, (performance.now() - started) * PAUSE_FACTOR), PAUSE_MS_MAX);
    } catch (error) {
      // Each denial is audited.
      if (isDenied(error)) [pause, problem] = [PAUSE_MS_MAX, "Your roles do not permit reading this."];
      else problem = `This may be outdated: ${messageOf(error)}`;
    }
    clearTimeout(slow);
    if (signal.aborted) return;
    warn(problem);
    setTimeout(() => signal.aborted || restart(), pause);
  }

  function stop() {
    running?.abort();
    running = null;
    warn("");
  }

  /** Reads at once, unless stopped. */
  const refresh = async () => running && restart();
  document.addEventListener("visibilitychange", refresh);
  return { restart, refresh, stop };
}
