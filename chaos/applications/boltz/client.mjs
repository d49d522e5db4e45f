// Runs Boltz's LND client, and serves its methods on loopback: POST /METHOD takes the arguments as a JSON array.
// GET / returns the events that the client has emitted.

import { createServer } from "node:http";
import { createRequire } from "node:module";
import { text } from "node:stream/consumers";

const EVENTS = ["status.changed", "subscription.error", "htlc.accepted", "invoice.settled"];

const [packages, port, lndPort, certpath, macaroonpath] = process.argv.slice(2);
const load = createRequire(`${packages}/node_modules/boltz-backend/dist/lib/`);
const { default: LndClient } = load("./lightning/LndClient");
const { default: Logger } = load("./Logger");

const config = { host: "localhost", port: Number(lndPort), certpath, macaroonpath, maxPaymentFeeRatio: 0.01 };
const client = new LndClient(new Logger("debug"), "BTC", config);

// Boltz's daemon also logs these and continues. They come from streams that the client has abandoned without closing them.
process.on("uncaughtException", (error) => console.error(`uncaught: ${error.message}`));

/** @type {Record<string, unknown[]>} */
const events = {};
for (const name of EVENTS) {
  /** @type {unknown[]} */
  const values = (events[name] = []);
  client.on(name, (/** @type {unknown} */ value) => values.push(value));
}

/**
 * Reverses the JSON encoding of a `Buffer`.
 * @param {string} _
 * @param {{ type?: string, data: number[] } | null} value
 */
const withBuffers = (_, value) => (value?.type === "Buffer" ? Buffer.from(value.data) : value);

/**
 * @param {import("node:http").IncomingMessage} request
 * @returns {Promise<unknown>}
 */
async function respond(request) {
  if (request.method === "GET") return events;
  return client[String(request.url).slice(1)](...JSON.parse(await text(request), withBuffers));
}

createServer((request, response) => {
  respond(request).then(
    (result) => response.end(JSON.stringify(result)),
    (error) => response.writeHead(500).end(String(error)),
  );
}).listen(Number(port), "127.0.0.1");
