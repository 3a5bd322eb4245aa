// Gives each line of input a ticket, and prints the tickets of all instances.
// Usage: node tickets.mjs CREDENTIALS_DIR. See docs/guide/applications.md.

import { Buffer } from "node:buffer";
import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { Agent, request } from "node:https";
import process from "node:process";
import { createInterface } from "node:readline";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

/** @param {string} name */
const file = (name) => readFileSync(`${process.argv[2]}/${name}`, "utf8");
const hosts = file("hosts").trim().split(",");
const agent = new Agent({ ca: file("ca.pem"), cert: file("cert.pem"), key: file("key.pem"), keepAlive: true });

/** An error that a retry would not change. */
class Refused extends Error {}

/**
 * Tries the nodes in turn for two minutes. The attempt must be safe to repeat.
 * @template T
 * @param {(host: string) => Promise<T>} attempt
 */
async function failover(attempt) {
  const deadline = Date.now() + 120_000;
  for (let turn = 0; ; turn++) {
    try {
      return await attempt(hosts[turn % hosts.length]);
    } catch (error) {
      if (error instanceof Refused || Date.now() > deadline) throw error;
      await sleep(100);
    }
  }
}

/**
 * @param {string} url
 * @param {object} [body]
 * @param {Record<string, string>} [headers]
 */
async function send(url, body, headers) {
  /** @type {import("node:http").IncomingMessage} */
  const response = await new Promise((resolve, reject) => {
    const sent = request(url, { method: body ? "POST" : "GET", headers, agent, timeout: 30_000 }, resolve);
    sent.on("timeout", () => sent.destroy()).on("error", reject).end(JSON.stringify(body));
  });
  if (response.statusCode === 200) return response;
  const problem = await text(response);
  throw [429, 503, 504].includes(response.statusCode ?? 0) ? new Error(problem) : new Refused(problem);
}

/** @type {(path: string, body?: object, headers?: Record<string, string>) => Promise<Record<string, unknown>>} */
const call = (path, body, headers) => failover(async (host) => JSON.parse(await text(await send(host + path, body, headers))));

/**
 * Prints the tickets after a revision. Each connection resumes the last one.
 * @param {string} id
 */
async function watch(id) {
  for (;;) {
    const stream = await failover((host) => send(`${host}/watch/app/tickets/?prefix`, undefined, { "Last-Event-ID": id }));
    let rest = "";
    try {
      for await (const chunk of stream.setEncoding("utf8")) {
        const events = (rest + chunk).split("\n\n");
        rest = events.pop() ?? "";
        for (const lines of events) {
          const event = Object.fromEntries(lines.split("\n").map((line) => line.split(/: ?(.*)/s)));
          if (event.event === "put") {
            const { key, value } = JSON.parse(event.data);
            console.log(key, value);
          }
          id = event.id ?? id;
        }
      }
    } catch {
      await sleep(100);
    }
  }
}

/** @param {string} value */
const encode = (value) => Buffer.from(value).toString("base64");

/** @param {string} name */
async function issue(name) {
  const { ID: lease } = await call("/v3/lease/grant", { TTL: 60 });
  const { key: lock } = await call("/v3/lock/lock", { name: encode("app/lock"), lease });
  try {
    // Every retry has the same key, so the counter advances once.
    const { result } = await call("/change/app/counter", { function: "increment" }, { "Idempotency-Key": randomUUID() });
    const { succeeded } = await call("/v3/kv/txn", {
      // The lock's key exists only while this lease holds the lock.
      compare: [{ key: lock, target: "VERSION", result: "GREATER", version: 0 }],
      success: [{ request_put: { key: encode(`app/tickets/${result}`), value: encode(name) } }],
    });
    if (!succeeded) throw new Error("the lock was lost");
  } finally {
    await call("/v3/lock/unlock", { key: lock });
  }
}

const { revision } = await call("/read?prefix=app/tickets/&limit=1");
console.log("ready");
void watch(String(revision));
for await (const name of createInterface({ input: process.stdin })) await issue(name);
process.exit();
