import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { readFileSync, readdirSync } from "node:fs";
import { describe, test } from "node:test";
import { promisify } from "node:util";
import { DEMO } from "../harness.js";
import { PHONE, audit, click, go, sees, until, withDemo } from "./support.js";

describe("answering a customer", () => {
  const demo = withDemo();
  const region = (page, name) => page.getByRole("region", { name, exact: true });

  test("a preimage finds its invoice or payout, and reaches no URL, storage or log", async () => {
    const { hash } = await demo.json("invoice", "add", "5000sat");
    assert((await demo.act({ pay: { hash } })).ok);
    await until("the invoice is paid", async () => (await demo.json("invoice", "show", hash)).state === "settled");
    const foreign = (await promisify(execFile)(DEMO, ["invoice", "--amount-msat=2500000"])).stdout.trim();
    const payout = JSON.parse((await demo.muxcli(["--json", "pay", foreign, "--yes"], demo.sending.macaroon)).stdout);

    const page = await demo.page("overview");
    const traces = [];
    page.on("request", (request) => traces.push(request.url()));
    page.on("framenavigated", (frame) => traces.push(frame.url()));
    const records = [
      [await demo.json("invoice", "show", hash), "invoices", "Invoices", "No outgoing payments match"],
      [payout, "payments", "Outgoing payments", "No invoices match"],
    ];
    for (const [record, kind, title, nothing] of records) {
      await go(page, kind);
      await page.getByRole("searchbox").fill(record.preimage);
      await click(page, "Find");
      await sees(region(page, title), record.hash.slice(0, 10));
      await sees(page, nothing);
      assert.equal((await demo.json("search", record.preimage))[kind][0].hash, record.hash);
      traces.push(await page.evaluate(() => JSON.stringify([localStorage, sessionStorage, history.state])));
    }
    traces.push(...readdirSync(`${demo.dir}/logs`).map((name) => readFileSync(`${demo.dir}/logs/${name}`, "utf8")));
    for (const [{ preimage }] of records) assert(!traces.some((trace) => trace.includes(preimage)));

    const { stdout, stderr } = await demo.muxcli(["search", hash], demo.replicas[0].lnd_macaroons.invoice);
    assert(stdout.includes(hash), stdout);
    assert.match(stderr, /outgoing payments were not searched/);
  });

  test("an amount and a period in the browser's time zone narrow the search", async () => {
    const page = await demo.page("search", { timezoneId: "Asia/Tokyo" });
    const inTokyo = (minutes) => new Date(Date.now() + (9 * 60 + minutes) * 60_000).toISOString().slice(0, 16);
    for (const [amount, from, to, result] of [
      ["5,000", -30, 0, "5,000 sat"],
      ["2500", -60, -30, "No outgoing payments match"],
      ["2500", 0, -30, "The period is empty"],
      ["2.500", -30, 0, "a point is ambiguous"],
      ["2500", -30, 0, "2,500 sat"],
    ]) {
      await page.getByLabel("Amount in sat").fill(amount);
      await page.getByLabel("From", { exact: true }).fill(inTokyo(from));
      await page.getByLabel("To", { exact: true }).fill(inTokyo(to));
      await click(page, "Find");
      await sees(page, result);
    }
    await audit(page, "search-desktop");
    await page.setViewportSize(PHONE);
    await audit(page, "search-phone");
  });

  test("a reference finds its invoice, whose page shows it and the metadata as text", async () => {
    const own = ["--reference", "order-4711", "--metadata", "customer=<b>Zoë</b>"];
    const { hash } = await demo.json("invoice", "add", "21sat", ...own);
    const page = await demo.page("invoices");
    await page.getByRole("searchbox").fill("order-4711");
    await click(page, "Find");
    await sees(page, hash.slice(0, 10));
    await go(page, `invoices/${hash}`);
    await sees(page, "<b>Zoë</b>");
    assert.match(await page.locator("dl").innerText(), /Reference\s+order-4711\s+Metadata\s+customer: /);
  });

  test("every runbook is shown without markup, and a skipped check has its section", async () => {
    const page = await demo.page("overview", { viewport: PHONE });
    for (const file of readdirSync(new URL("../../../deploy/runbooks", import.meta.url))) {
      await go(page, `runbooks/${file.replace(".md", "")}`);
      const prose = await page.locator(".runbook").evaluate((runbook) => {
        const copy = runbook.cloneNode(true);
        copy.querySelectorAll("code").forEach((code) => code.remove());
        return copy.textContent;
      });
      assert.doesNotMatch(prose, /[`|]|\*\*|\]\(|<!--/, file);
    }
    await go(page, "runbooks/MuxClusterUnchecked");
    await page.getByRole("link", { name: "MuxNoQuorum" }).click();
    await sees(page.locator("pre"), "muxcli status");
    await audit(page, "runbook-phone");
  });
});
