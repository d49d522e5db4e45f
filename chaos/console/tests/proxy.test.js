import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { connect, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { describe, test } from "node:test";
import { start } from "../harness.js";
import { audit, click, sees, until, withBrowser } from "./support.js";

/** Below the ephemeral range, so that no outgoing connection takes a port before the proxy listens. */
let nextPort = 11_500 + (process.pid % 400);

async function freePort() {
  for (;;) {
    const port = nextPort++;
    const server = createServer().listen(port, "127.0.0.1");
    try {
      await once(server, "listening");
    } catch (error) {
      if (error.code === "EADDRINUSE") continue;
      throw error;
    }
    await once(server.close(), "close");
    return port;
  }
}

describe("a standalone proxy's console", () => {
  const open = withBrowser();

  test("shows the Firewall page to a holder of LND's macaroon", async (context) => {
    const [dir, port, running] = [mkdtempSync(join(tmpdir(), "mux-console-")), await freePort(), []];
    context.after(async () => {
      await Promise.all(running.map((process) => process.stop()));
      rmSync(dir, { recursive: true });
    });
    running.push(await start(["__lndsim", "--dir", dir, "--channels", "3"]));
    const lnd = running[0].json;
    const config = `
      lnd = { address = "${lnd.grpc}", tls_cert = "${lnd.tls_cert}", tls_key = "tls.key", macaroon = "${lnd.macaroon}" }
      firewall = { listen = "127.0.0.1:${port}", enforce = true }
      firewall_limits = [{ from = "default", max_pending = 7 }]
      metrics = { listen = "127.0.0.1:${await freePort()}" }`;
    writeFileSync(join(dir, "proxy.toml"), config);
    running.push(await start(["__muxd", "proxy", "--config", join(dir, "proxy.toml")], { printsJson: false }));
    await until("the proxy listens", () => {
      const socket = connect(port, "127.0.0.1");
      return once(socket, "connect").then(
        () => socket.destroy(),
        () => false,
      );
    });
    const page = await open(`https://127.0.0.1:${port}/`);
    await page.getByLabel("Or paste a macaroon").fill("02ab");
    await until("LND refuses a wrong macaroon", async () => {
      await click(page, "Log in");
      return /does not allow this macaroon/.test(await page.getByRole("alert").innerText());
    });
    await page.getByLabel("Or paste a macaroon").clear();
    await page.getByLabel("Macaroon file").setInputFiles(lnd.macaroon);
    await click(page, "Log in");
    await sees(page, "Enforcing");
    await sees(page, "7 pending");
    await sees(page, "3 incoming channels");
    assert.deepEqual(await page.getByRole("navigation").getByRole("link").allInnerTexts(), ["Firewall"]);
    assert.equal(await page.getByRole("button", { name: /Edit|observe/ }).count(), 0);
    await audit(page, "proxy");
  });
});
