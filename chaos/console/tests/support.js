import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdirSync, readFileSync, readdirSync } from "node:fs";
import { after, afterEach, before } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import axe from "axe-core";
import { DEMO, launchBrowser, serveAssets, startDemo } from "../harness.js";

export const DESKTOP = { width: 1280, height: 800 };
export const PHONE = { width: 375, height: 740 };

/** Runs muxcli. */
export function run(args) {
  return promisify(execFile)(DEMO, ["__muxcli", ...args], { maxBuffer: 1 << 26 });
}

export async function until(what, condition, seconds = 30) {
  for (const deadline = Date.now() + seconds * 1_000; !(await condition()); await sleep(100)) {
    assert(Date.now() < deadline, `timed out waiting until ${what}`);
  }
}

/** Gives the test file a browser. Every test fails on an uncaught error, a CSP violation or a request to another host. */
export function withBrowser() {
  const problems = [];
  let browser;
  before(async () => (browser = await launchBrowser()));
  afterEach(async () => {
    await Promise.all(browser.contexts().map((context) => context.close()));
    assert.deepEqual(problems.splice(0), []);
  });
  after(() => browser.close());
  return async (url, options = {}) => {
    const page = await (await browser.newContext({ viewport: DESKTOP, ignoreHTTPSErrors: true, ...options })).newPage();
    page.on("pageerror", (error) => problems.push(error.stack));
    page.on("dialog", (dialog) => problems.push(`a script opened a dialog: ${dialog.message()}`));
    page.on("console", (line) => /Content Security|Trusted/.test(line.text()) && problems.push(line.text()));
    page.on(
      "request",
      (request) => new URL(request.url()).origin === new URL(url).origin || problems.push(request.url()),
    );
    if (process.env.MUX_TEST_ASSETS) await serveAssets(page.context(), process.env.MUX_TEST_ASSETS);
    await page.goto(url);
    return page;
  };
}

/** Gives the test file a demo cluster and a browser. */
export function withDemo() {
  const open = withBrowser();
  const demo = {
    open,
    /** Opens a page as an administrator. */
    async page(route, options) {
      const page = await open(demo.console, options);
      await page.getByRole("navigation", { name: "Pages", exact: true }).waitFor();
      await go(page, route);
      return page;
    },
    act(action) {
      const headers = { "Content-Type": "application/json" };
      return fetch(`${demo.console}demo/action`, { method: "POST", headers, body: JSON.stringify(action) });
    },
    async muxcli(args, macaroon = demo.replicas[0].macaroon) {
      const target = [
        "--rpc",
        demo.replicas.map((replica) => replica.grpc).join(),
        "--tls-cert",
        demo.replicas[0].tls_cert,
      ];
      return run([...target, "--macaroon", macaroon, ...args]);
    },
    async json(...args) {
      return JSON.parse((await demo.muxcli(["--json", ...args])).stdout);
    },
    auditLines() {
      return readdirSync(`${demo.dir}/logs`)
        .flatMap((name) => readFileSync(`${demo.dir}/logs/${name}`, "utf8").split("\n"))
        .filter((line) => line.includes("operator action"));
    },
    call(method, path, macaroon, body) {
      const headers = macaroon ? { "Grpc-Metadata-Macaroon": macaroon } : {};
      return fetch(`${demo.console}${path}`, { method, headers, body: body && JSON.stringify(body) });
    },
  };
  before(async () => Object.assign(demo, await startDemo()));
  after(() => demo.stop());
  return demo;
}

export async function go(page, route) {
  await page.evaluate((hash) => {
    if (location.hash === hash) return;
    return new Promise((resolve) => {
      addEventListener("hashchange", () => setTimeout(resolve), { once: true });
      location.hash = hash;
    });
  }, `#/${route}`);
}

export function click(scope, name) {
  return scope.getByRole("button", { name, exact: true }).click();
}

export function sees(scope, text) {
  return scope.getByText(text).filter({ visible: true }).first().waitFor();
}

/** Checks the page with axe, and that it fits the screen. With MUX_TEST_SCREENSHOTS, saves a picture in that directory. */
export async function audit(page, name) {
  await page.locator(".loading").first().waitFor({ state: "detached" });
  await page.evaluate(`window.axe ?? ${axe.source.replace(/^\/\*[\s\S]*?\*\//, "")}`);
  const { violations } = await page.evaluate(() => globalThis.axe.run({ preload: false }));
  if (process.env.MUX_TEST_SCREENSHOTS) {
    mkdirSync(process.env.MUX_TEST_SCREENSHOTS, { recursive: true });
    await page.screenshot({ path: `${process.env.MUX_TEST_SCREENSHOTS}/${name}.png`, fullPage: true });
  }
  const serious = violations.filter(({ impact }) => impact === "serious" || impact === "critical");
  assert.deepEqual(
    serious.flatMap(({ id, nodes }) => nodes.map((node) => `${name}: ${id}: ${node.failureSummary} ${node.html}`)),
    [],
  );
  assert(
    await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth),
    `${name} is wider than the screen`,
  );
}

/** Changes the responses of a route, for states that take minutes or a restore to reach. */
export function alter(page, route, change) {
  return page.route(new RegExp(`/mux/v1/${route}\\?`), async (request) => {
    // The replica may be down, or the page closed.
    const response = await request.fetch().catch(() => undefined);
    const json = await response?.json().catch(() => undefined);
    if (!json) return request.abort();
    await request.fulfill({ response, json: response.ok() ? { ...json, ...change(json) } : json });
  });
}
