// Requests to the node that serves the page.
//
// Invariant: every request ends, with its response, a `Refusal`, or the abort of its caller's signal.

/**
 * `json` is sent as the body. `token` replaces that of the page's login.
 * @typedef {Omit<RequestInit, "headers"> & { headers?: Record<string, string>, json?: unknown, timeoutMs?: number, token?: string }} Options
 * @typedef {{ token: () => string | null, rejected: (refusal: Refusal) => void }} Login
 */

/** This exceeds the node's own deadline, whose error says more. */
const TIMEOUT_MS = 15000;

/** A request gets time to send its body at this rate. */
const UPLOAD_BYTES_PER_MS_MIN = 4;

/** A response that has sent data within this time may be the very cause of a stream's silence. */
const PROGRESS_MS = 2000;

const TIMED_OUT =
  location.protocol === "http:"
    ? "the request has timed out. Over plain HTTP, a browser has only six connections to a node, so close other windows of this dashboard."
    : "the request has timed out";

/** For requests whose duration depends on the amount of data, or on another process. */
export const LONG_MS = 10 * 60 * 1000;

/** With these, a node without a quorum fails a request at once instead of at its deadline. */
export const NEEDS_LEADER = { hasleader: "true" };

/** An error response, or the lack of a response. */
export class Refusal extends Error {
  /**
   * @param {string} code
   * @param {string} detail
   * @param {number} status The HTTP status, or 0 without a response.
   * @param {string} outcome The `hstore-outcome` header, which states the outcome of a write.
   */
  constructor(code, detail, status = 0, outcome = "unknown") {
    super(detail);
    this.code = code;
    this.status = status;
    this.outcome = outcome;
  }
}

/** @type {(error: unknown, ...codes: string[]) => boolean} */
export const hasCode = (error, ...codes) => error instanceof Refusal && codes.includes(error.code);

/** @param {unknown} error */
export const isDenied = (error) => hasCode(error, "permission_denied");

/** @param {unknown} error */
export const messageOf = (error) => (error instanceof Error ? error.message : String(error));

/** @type {Login} */
let login = { token: () => null, rejected() {} };
let isFrozen = false;

/** The open requests, each with the time of its last data. @type {Map<AbortController, number>} */
const pending = new Map();

/** @param {Login} owner */
export function useLogin(owner) {
  login = owner;
}

/** Fails the requests that wait for a response. They would use up the browser's connections to a silent node. */
export function abortPending() {
  for (const [request, heardAt] of pending) if (isFrozen || Date.now() - heardAt > PROGRESS_MS) request.abort();
}

/** Stops all work of the page: from now on, only a request with its own token ever returns. */
export function freeze() {
  isFrozen = true;
  abortPending();
}

/** @type {(response: Response) => Promise<Refusal>} */
async function refusalOf(response) {
  const { headers, status } = response;
  // The gateway's body has only etcd's text. A proxy's may not be JSON.
  const problem = headers.has("hstore-code") ? {} : await response.json().catch(() => ({}));
  const code = headers.get("hstore-code") ?? problem.code ?? `http_${status}`;
  const detail = headers.get("hstore-detail") ?? problem.detail;
  return new Refusal(
    code,
    detail ?? `the response has HTTP status ${status}`,
    status,
    headers.get("hstore-outcome") ?? undefined,
  );
}

/** @type {<T>(path: string, options: Options, read: (response: Response, onData: () => void) => T | Promise<T>) => Promise<T>} */
async function send(path, { json, timeoutMs = TIMEOUT_MS, token: ownToken, ...options }, read) {
  const unlessFrozen = async () => isFrozen && !ownToken && new Promise(() => {});
  await unlessFrozen();
  const token = ownToken ?? login.token();
  const request = new AbortController();
  const body = json === undefined ? options.body : new Blob([JSON.stringify(json)]);
  const expire = () => request.abort(TIMED_OUT);
  let timer = setTimeout(expire, timeoutMs + (body instanceof Blob ? body.size / UPLOAD_BYTES_PER_MS_MIN : 0));
  const onData = () => {
    clearTimeout(timer);
    timer = setTimeout(expire, timeoutMs);
    pending.set(request, Date.now());
  };
  pending.set(request, 0);
  try {
    // A proxy may serve the dashboard under a path of its own.
    const response = await fetch(`.${path}`, {
      // With "omit", the browser would not present its client certificate.
      credentials: "same-origin",
      cache: "no-store",
      redirect: "error",
      ...options,
      body,
      headers: {
        ...(json !== undefined && { "Content-Type": "application/json" }),
        ...(token && { Authorization: `Bearer ${token}` }),
        ...options.headers,
      },
      signal: AbortSignal.any(options.signal ? [request.signal, options.signal] : [request.signal]),
    });
    if (response.ok) return await read(response, onData);
    const refusal = await refusalOf(response);
    if (refusal.status === 401 && token === login.token() && !isFrozen) login.rejected(refusal);
    throw refusal;
  } catch (error) {
    if (error instanceof Refusal || options.signal?.aborted) throw error;
    throw new Refusal(
      "unreachable",
      request.signal.reason === TIMED_OUT ? TIMED_OUT : "the connection to the node was lost",
    );
  } finally {
    clearTimeout(timer);
    pending.delete(request);
    await unlessFrozen();
  }
}

/** Returns a response whose body is still to be read. @type {(path: string, options?: Options) => Promise<Response>} */
export const ask = (path, options = {}) => send(path, options, (response) => response);

/** Returns the JSON of a response, or null if it is empty. @type {(path: string, options?: Options) => Promise<any>} */
export const get = (path, options = {}) =>
  send(path, options, async (response, onData) => {
    const observer = new TransformStream({
      transform(chunk, output) {
        onData();
        output.enqueue(chunk);
      },
    });
    return JSON.parse((await new Response(response.body?.pipeThrough(observer)).text()) || "null");
  });

/** Reads by POST. Changes go through `write`. @type {(path: string, json: unknown, options?: Options) => Promise<any>} */
export const query = (path, json, options = {}) =>
  get(path, { method: "POST", json, headers: path.startsWith("/v3/") ? NEEDS_LEADER : {}, ...options });

/** Waits until the time has passed or the signal is aborted. @type {(ms: number, signal: AbortSignal) => Promise<void>} */
export const pause = (ms, signal) =>
  new Promise((resolve) => {
    if (signal.aborted) resolve();
    AbortSignal.any([signal, AbortSignal.timeout(ms)]).addEventListener("abort", () => resolve());
  });
