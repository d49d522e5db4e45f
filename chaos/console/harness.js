// Starts the demo and Chromium for the console's tests and measurements.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { chromium } from "playwright-core";

export const DEMO = process.env.MUX_TEST_DEMO ?? fileURLToPath(new URL("../../target/debug/demo", import.meta.url));

/**
 * Runs the demo's executable until `stop` is called. Returns the first line of JSON that it prints, if that is wanted.
 * @param {string[]} args
 * @param {{ printsJson?: boolean }} [options]
 */
export async function start(args, { printsJson = true } = {}) {
  // The child processes of the demo exit when their standard input closes.
  const child = spawn(DEMO, args, { stdio: ["pipe", "pipe", printsJson ? "inherit" : "ignore"] });
  const exited = once(child, "exit");
  const stop = async () => void (child.kill(), await exited);
  if (!printsJson) return { stop, json: null };
  for await (const line of createInterface(child.stdout)) {
    if (line.startsWith("{")) return { stop, json: JSON.parse(line) };
  }
  throw new Error(`${DEMO} exited before it was ready`);
}

export async function startDemo() {
  const { stop, json } = await start(["--payments", "0", "--keep", "--json"]);
  return { stop, ...json.endpoints };
}

/**
 * Makes a browser load the console's scripts and styles from a directory, so that a change needs no build.
 * @param {import("playwright-core").BrowserContext} context
 * @param {string} dir
 */
export function serveAssets(context, dir) {
  return context.route(/\/console\/[\w/-]+\.(js|css)$/, (route) =>
    route.fulfill({ path: join(dir, new URL(route.request().url()).pathname.replace("/console/", "")) }),
  );
}

export function launchBrowser() {
  const dirs = (process.env.PATH ?? "").split(delimiter);
  const onPath = ["chromium-headless-shell", "chromium"].flatMap((name) => dirs.map((dir) => join(dir, name)));
  const executablePath = process.env.MUX_TEST_CHROMIUM ?? onPath.find(existsSync);
  if (!executablePath) throw new Error("chromium is not on the PATH: install it, or set MUX_TEST_CHROMIUM");
  return chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic"] });
}
