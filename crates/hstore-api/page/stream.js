// Server-sent events. EventSource can neither send a token nor detect silence.
//
// Invariant: a stream that has sent nothing for `SILENCE_MS` is reported as lost, and opened again.

import { ask, hasCode, isDenied, pause, Refusal } from "./api.js";

/**
 * @typedef {{ event: (name: string, data: any) => void, lost: (refusal: Refusal) => void }} Listener
 * @typedef {{ name: string, id?: string, data?: string }} StreamEvent
 */

/** The node sends something about every second, also while it waits for an unreachable member. */
const SILENCE_MS = 4000;
const CHECK_MS = 250;
const RETRY_MS = 1000;

/** @type {(response: Response, onChunk: () => void) => AsyncGenerator<StreamEvent>} */
async function* events(response, onChunk) {
  const reader = /** @type {ReadableStream} */ (response.body).pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    onChunk();
    const blocks = (rest + chunk.value).split("\n\n");
    rest = blocks.pop() ?? "";
    for (const block of blocks) {
      const fields = Object.fromEntries(block.split("\n").map((line) => /^(\w*): (.*)$/s.exec(line)?.slice(1) ?? []));
      if (fields.event) yield { name: fields.event, id: fields.id, data: fields.data };
    }
  }
}

/**
 * Passes on the events of a stream until the signal is aborted. A watch resumes after its last event.
 * @type {(path: string, signal: AbortSignal, listener: Listener, headers?: Record<string, string>) => Promise<void>}
 */
export async function listen(path, signal, listener, headers = {}) {
  /** @type {string | undefined} */
  let lastId;
  // The wall clock also counts the time that the computer was asleep.
  let heardAt = Date.now();
  while (!signal.aborted) {
    const silence = new AbortController();
    const watchdog = setInterval(() => Date.now() - heardAt > SILENCE_MS && silence.abort(), CHECK_MS);
    const startedAt = Date.now();
    /** @type {unknown} */
    let failure;
    try {
      const response = await ask(path, {
        signal: AbortSignal.any([signal, silence.signal]),
        headers: { Accept: "text/event-stream", ...(lastId && { "Last-Event-ID": lastId }), ...headers },
      });
      for await (const { name, id, data } of events(response, () => (heardAt = Date.now()))) {
        if (signal.aborted) break;
        lastId = id ?? lastId;
        if (data) listener.event(name, JSON.parse(data));
      }
    } catch (error) {
      failure = error;
    }
    clearInterval(watchdog);
    const isSilent = silence.signal.aborted;
    silence.abort();
    if (signal.aborted) return;
    // A stream ends with its token, which has been renewed. If there is another cause, the next response has it.
    if (!isSilent && heardAt - startedAt > RETRY_MS) continue;
    const cause = isSilent ? "the node does not respond" : "the connection to the node was closed";
    listener.lost(failure instanceof Refusal && !isSilent ? failure : new Refusal("unreachable", cause));
    // Each denial is audited.
    if (isDenied(failure)) return;
    if (hasCode(failure, "compacted", "cluster_mismatch")) lastId = undefined;
    await pause(RETRY_MS, signal);
    heardAt = Date.now();
  }
}
