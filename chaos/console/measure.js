// Measures how long each page of the console takes to show its data, and how many bytes it transfers until then.
//
// It also changes a firewall setting, so run it only against a test cluster.
//
// Usage: node measure.js URL MACAROON_FILE. `bench console` prints the command for a large cluster.

import { launchBrowser } from "./harness.js";

const ROUNDS = 11;

/** Each page, with an element that it has only once its data has arrived. */
const PAGES = [
  ["overview", ".topology"],
  ["invoices", "tbody tr"],
  ["invoices?older=1000", "tbody tr"],
  ["invoices?state=INVOICE_STATE_ACCEPTED", ".empty"],
  ["front-nodes", "progress"],
  ["firewall", "button.sort"],
  ["webhooks", ".empty"],
];

const [url, macaroon] = process.argv.slice(2);
if (!url || !macaroon) throw new Error("usage: node measure.js URL MACAROON_FILE");
const browser = await launchBrowser();
const context = await browser.newContext({ ignoreHTTPSErrors: true });
const page = await context.newPage();
await page.goto(`${url}/console/#/invoices?older=500`);
await page.getByLabel("Macaroon file").setInputFiles(macaroon);
await page.getByRole("button", { name: "Log in" }).click();
const oldInvoice = await page.locator("tbody a").first().getAttribute("href");
PAGES.push([oldInvoice?.slice(2) ?? "", ".timeline"]);

/**
 * Runs in the browser, and returns the time at which the page has its data and no placeholder.
 * @param {string} selector
 * @returns {Promise<number>}
 */
function whenReady(selector) {
  return new Promise((resolve) => {
    const check = () => {
      if (document.querySelector(selector) && !document.querySelector(".loading")) resolve(performance.now());
    };
    new MutationObserver(check).observe(document, { childList: true, subtree: true });
    check();
  });
}

/** @param {number[]} times */
function summary(times) {
  const sorted = times.map(Math.round).sort((one, other) => one - other);
  return `${sorted[sorted.length >> 1]} (${sorted.at(-1)})`;
}

const rows = [];
for (const [route = "", selector = ""] of PAGES) {
  const loads = [];
  const switches = [];
  let bytes = 0;
  for (let round = 0; round < ROUNDS; round++) {
    // Chromium caches nothing from a server whose certificate it does not trust, so every load is a first load.
    await page.goto("about:blank");
    await page.goto(`${url}/console/#/${route}`, { waitUntil: "commit" });
    loads.push(await page.evaluate(whenReady, selector));
    const sizes = await page.evaluate(() =>
      performance.getEntries().map((entry) => Number(Reflect.get(entry, "transferSize") ?? 0)),
    );
    bytes = Math.max(
      bytes,
      sizes.reduce((sum, size) => sum + size),
    );
    await page.evaluate(() => (location.hash = "#/none"));
    await page.getByRole("heading", { name: "Not found" }).waitFor();
    const started = await page.evaluate((hash) => {
      document.querySelector("main")?.replaceChildren();
      location.hash = hash;
      return performance.now();
    }, `#/${route}`);
    switches.push((await page.evaluate(whenReady, selector)) - started);
  }
  const times = { "first load, ms": summary(loads), "navigation, ms": summary(switches) };
  rows.push({ page: route.slice(0, 40), ...times, KB: Math.ceil(bytes / 1_000) });
}
console.log(`Median (maximum) of ${ROUNDS} rounds:`);
console.table(rows);

/** Runs in the browser, and returns the time from a change of a rule until every proxy reports it. */
async function changeRule() {
  const headers = { "Grpc-Metadata-Macaroon": localStorage.getItem("mux-session") ?? "" };
  /** @returns {Promise<string[]>} */
  const revisions = async () => {
    const status = await (await fetch("../mux/v1/firewall/status", { headers })).json();
    return status.front_nodes.map((/** @type {{ revision: string }} */ node) => node.revision);
  };
  const [before, started] = [await revisions(), performance.now()];
  const body = JSON.stringify({ set: { settings: { queue_max_secs: 1 + Math.floor(Math.random() * 3_600) } } });
  const response = await fetch("../mux/v1/firewall/rules", { method: "POST", headers, body });
  if (!response.ok) throw new Error(await response.text());
  while ((await revisions()).some((revision, at) => revision === before[at]));
  return performance.now() - started;
}

const changes = [];
for (let round = 0; round < ROUNDS; round++) changes.push(await page.evaluate(changeRule));
console.log(`A changed firewall rule applies at every proxy after ${summary(changes)} ms.`);
await browser.close();
