import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { describe, test } from "node:test";
import { PHONE, audit, click, go, sees, until, withDemo } from "./support.js";

describe("applications and the Ledger page", () => {
  const demo = withDemo();
  const macaroon = (name) => `${demo.dir}/${name}.macaroon`;
  const totals = (page) => page.getByRole("region", { name: "Totals per application" }).innerText();
  const hashes = {};

  async function download(page) {
    await page.getByLabel("First day").fill("2020-01-01");
    await page.getByLabel("Last day").fill("2999-01-01");
    const [file] = await Promise.all([page.waitForEvent("download"), click(page, "Download")]);
    return { name: file.suggestedFilename(), text: readFileSync(await file.path(), "utf8") };
  }

  test("an operator sees each invoice's application, and downloads the same ledger as muxcli", async () => {
    for (const [name, msat] of Object.entries({ shop: "21000", desk: "34000" })) {
      await demo.muxcli(["app", "add", name, "--dir", demo.dir]);
      const request = { amount_msat: msat, description: `${name};=1+1;b` };
      const response = await demo.call("POST", "mux/v1/invoices", readFileSync(macaroon(name), "hex"), request);
      const hash = Buffer.from((await response.json()).hash, "base64").toString("hex");
      assert((await demo.act({ pay: { hash } })).ok);
      await until("the payment is final", async () => (await demo.muxcli(["ledger", "export"])).stdout.includes(hash));
      hashes[name] = hash;
    }
    const page = await demo.page("invoices");
    await page.getByRole("columnheader", { name: "Application" }).waitFor();
    await page.getByRole("cell", { name: "desk", exact: true }).waitFor();
    await go(page, "ledger");
    const { text } = await download(page);
    assert.equal(text, (await demo.muxcli(["ledger", "export"])).stdout);
    assert(text.includes(`"shop;'=1+1;b"`), text);
    assert.match(await totals(page), /desk\s+[\d,]+\s+34,000[^]*shop\s+[\d,]+\s+21,000/);
    await audit(page, "ledger-desktop");
    await click(page, "Show statement");
    const statement = await page.getByRole("region", { name: "Statement per application" }).innerText();
    assert.match(statement, /desk\s+0\s+34,000[^]*shop\s+0\s+21,000[^]*All\s+0/);
    await audit(page, "statement-desktop");
    await page.getByLabel("Application", { exact: true }).fill("nobody");
    await click(page, "Download");
    await sees(page, "Unknown application");
  });

  test("the Applications page shows each application's volume and budget", async () => {
    const limits = ["--per-payment=1000sat", "--per-day=5000sat"];
    await demo.muxcli(["app", "add", "payroll", "--dir", demo.dir, ...limits], demo.sending.budget_admin_macaroon);
    const page = await demo.page("applications");
    const text = (name) => page.getByRole("region", { name }).innerText();
    assert.match(await text("shop"), /Received\s+21 sat\s+Sent\s+0 sat[^]*It has no budget/);
    assert.match(await text("payroll"), /Received\s+0 sat[^]*0 sat of 5,000 sat per day/);
    await audit(page, "applications-desktop");
    await page.setViewportSize(PHONE);
    await page.emulateMedia({ colorScheme: "dark" });
    await audit(page, "applications-phone");
    const budget = (await demo.page("payments")).locator("ul.budgets > li", { hasText: "payroll" });
    assert.doesNotMatch(await budget.innerText(), /Root key/);
  });

  test("an application's session shows and exports only its own data, and calls nothing that is closed", async () => {
    const page = await demo.open(`${demo.console}console/`, { viewport: PHONE });
    const refused = [];
    page.on("response", (response) => response.status() === 403 && refused.push(response.url()));
    await page.getByLabel("Macaroon file").setInputFiles(macaroon("shop"));
    await click(page, "Log in");
    await sees(page, "Application shop");
    const links = page.getByRole("navigation", { name: "Pages", exact: true }).getByRole("link");
    const pages = ["Invoices", "Offers", "Addresses", "Sending", "Search", "Applications", "Ledger"];
    assert.deepEqual(await links.allInnerTexts(), pages);
    await sees(page, "shop;=1+1;b");
    assert.equal(await page.locator("tbody tr").count(), 1);
    await click(page, "Export CSV");
    const invoices = await download(page);
    for (const [route, text] of [
      [`invoices/${hashes.shop}`, "Part arrived"],
      [`invoices/${hashes.desk}`, "no invoice with this hash"],
      ["payments", "An operator must grant one"],
      ["applications", "It has no budget"],
      ["overview", "Your login cannot view this page"],
      ["ledger", "one row for each part"],
    ]) {
      await go(page, route);
      await sees(page, text);
    }
    await page.getByLabel("Format").selectOption("JSON Lines");
    const ledger = await download(page);
    assert.equal(JSON.parse(ledger.text.split("\n")[0]).description, "shop;=1+1;b");
    for (const { text } of [invoices, ledger]) assert(text.includes(hashes.shop) && !text.includes(hashes.desk), text);
    await audit(page, "ledger-application-phone");
    assert.deepEqual(refused, []);
    await assert.rejects(demo.muxcli(["ledger", "export", "--app", "desk"], macaroon("shop")), /unknown application/);
  });

  test("an export waits for an election, and a gap stays visible and marks the file", async () => {
    const page = await demo.page("ledger");
    const part = { totals: [], gaps: [], notes: [], closed: true, reached_ms: "1700000000000" };
    const responses = [
      { json: { ...part, text: "first\n", next_cursor: "1" } },
      { status: 503, json: { code: 14, message: "no leader is known" } },
      { json: { ...part, text: "second\n", next_cursor: "", gaps: ["records were removed"] } },
    ];
    await page.route(/\/mux\/v1\/ledger\?/, (request) => request.fulfill(responses.shift()));
    const name = "ledger-2020-01-01-to-2999-01-01-incomplete.csv";
    assert.deepEqual(await download(page), { name, text: "first\nsecond\n" });
    await sees(page, "The ledger may be incomplete: records were removed.");
  });
});
