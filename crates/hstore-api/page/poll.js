// Keeps a panel current by reading it again, and says so when that fails.
//
// A watch would send every value that is written, and stays silent on a node that is cut off.

import { isDenied, messageOf } from "./api.js";
import { isLost } from "./connection.js";
import { put } from "./dom.js";
import { clock, plain } from "./text.js";

const PAUSE_MS_MIN = 1000;
const PAUSE_MS_MAX = 30000;

/** The pause as a multiple of the time that a read took, which limits the load on the node. */
const PAUSE_FACTOR = 4;

const SLOW_MS = 3000;

/** What `update` returns if only a failure or `refreshAll` should repeat it. */
export const ONCE = Infinity;

/** @type {Set<() => unknown>} */
const started = new Set();

/** Reads every visible panel again. */
export function refreshAll() {
  for (const restart of [...started]) restart();
}

/**
 * Runs `update` repeatedly between `restart` and `stop`, except in a hidden tab and without a
 * connection. Both abort the current run, so an older read never replaces a newer one.
 * @param {HTMLElement} warning
 * @param {(signal: AbortSignal) => Promise<number | void>} update May return the next pause in milliseconds.
 */
export function poller(warning, update) {
  let running = new AbortController();
  let readAt = 0;

  /** @param {string} text */
  const warn = (text) => text === warning.textContent || put(warning, text && plain(text));

  /** @param {string} cause */
  const outdated = (cause) =>
    readAt ? `This is from ${clock(readAt)} and may be outdated: ${cause}` : `Not loaded yet: ${cause}`;

  /** Returns the pause before the next read. @param {AbortSignal} signal */
  async function read(signal) {
    const startedAt = performance.now();
    const slow = setTimeout(
      () => signal.aborted || warning.textContent || warn(outdated("waiting for the node.")),
      SLOW_MS,
    );
    try {
      const pause = await update(signal);
      signal.throwIfAborted();
      readAt = Date.now();
      warn("");
      return pause ?? Math.min(Math.max(PAUSE_MS_MIN, (performance.now() - startedAt) * PAUSE_FACTOR), PAUSE_MS_MAX);
    } catch (error) {
      // The banner of a lost connection speaks for all panels.
      if (!signal.aborted) warn(isLost() ? "" : isDenied(error) ? messageOf(error) : outdated(messageOf(error)));
      // Each denial is audited.
      return isDenied(error) ? PAUSE_MS_MAX : PAUSE_MS_MIN;
    } finally {
      clearTimeout(slow);
    }
  }

  async function restart() {
    running.abort();
    started.add(restart);
    const { signal } = (running = new AbortController());
    if (isLost()) warn("");
    const pause = document.hidden || isLost() ? PAUSE_MS_MIN : await read(signal);
    if (pause !== ONCE) setTimeout(() => signal.aborted || restart(), pause);
  }

  function stop() {
    running.abort();
    started.delete(restart);
    readAt = 0;
    warn("");
  }

  /** Reads at once, unless stopped. */
  const refresh = async () => started.has(restart) && restart();
  return { restart, refresh, stop };
}
