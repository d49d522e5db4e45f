// Serves ln-service's functions on loopback: POST /FUNCTION takes a JSON array of the credentials and the arguments.

import { createServer } from "node:http";
import { createRequire } from "node:module";
import { text } from "node:stream/consumers";
import { inspect } from "node:util";

const [packages, port] = process.argv.slice(2);
const lnService = createRequire(`${packages}/`)("ln-service");

/** @param {import("node:http").IncomingMessage} request */
async function respond(request) {
  if (request.method === "GET") return null;
  const [credentials, args] = JSON.parse(await text(request));
  return lnService[String(request.url).slice(1)]({ ...lnService.authenticatedLndGrpc(credentials), ...args });
}

createServer((request, response) => {
  respond(request).then(
    (result) => response.end(JSON.stringify(result)),
    (error) => response.writeHead(500).end(inspect(error)),
  );
}).listen(Number(port), "127.0.0.1");
