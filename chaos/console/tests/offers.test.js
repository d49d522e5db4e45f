import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { PHONE, alter, audit, click, go, sees, withDemo } from "./support.js";

const HOSTILE = `<img src=x onerror=alert(1)>"'&amp;`;

describe("the Offers page", () => {
  const demo = withDemo();
  const seesCode = (page) => page.getByRole("img", { name: "QR code of the offer" }).waitFor();
  let id;

  test("an offer with the longest description is created, named, disabled and enabled", async () => {
    const page = await demo.page("offers", { permissions: ["clipboard-read", "clipboard-write"] });
    await sees(page, "No offers yet");
    await click(page, "New offer");
    await page.getByLabel("Description").fill(HOSTILE.padEnd(500, "x"));
    await page.getByText("More options").click();
    await page.getByLabel("Maximum quantity").fill("5");
    await click(page, "Create");
    await sees(page, "quantity needs an amount");
    await page.getByLabel("Amount in sat").fill("2,500");
    await click(page, "Create");
    await seesCode(page);
    id = page.url().split("/").at(-1);
    for (const text of ["cannot choose a quantity", HOSTILE, "2,500 sat", "Up to 5 items"]) await sees(page, text);

    await page.getByPlaceholder("tips@example.com").fill(" ₿Tips@Example.com ");
    await click(page, "Show record");
    const record = await page.getByText("IN TXT").innerText();
    assert((await demo.muxcli(["offer", "show", id, "--bip353", "tips@example.com"])).stdout.includes(record), record);
    await audit(page, "offer-desktop");
    await click(page, "Copy offer");
    await sees(page, "Copied.");
    await go(page, "offers");
    await page.getByRole("searchbox").fill(await page.evaluate(() => navigator.clipboard.readText()));
    await click(page, "Find");

    await click(page, "Disable offer");
    await click(page, "Disable");
    await sees(page, "The cluster refuses requests for it");
    await click(page, "Enable offer");
    await click(page, "Enable");
    await seesCode(page);
  });

  test("a read-only login on a phone sees a payer's note and a path's problem, and can change nothing", async () => {
    const page = await demo.open(`${demo.console}console/`, { viewport: PHONE, colorScheme: "dark" });
    const changes = page.getByRole("button", { name: /New offer|Disable|Enable/ });
    const offer = {
      offer_id: Buffer.from(id, "hex").toString("base64"),
      quantity: "3",
      payer_key: "",
      payer_note: HOSTILE,
    };
    await alter(page, "invoice", ({ invoice }) => ({ invoice: { ...invoice, offer } }));
    await alter(page, "offers", ({ offers }) => ({
      offers: offers?.map((one) => ({
        ...one,
        paths: one.paths.map((path, at) => ({ ...path, problem: at ? "no proxy" : "" })),
      })),
    }));
    await page.getByLabel("Macaroon file").setInputFiles(demo.replicas[0].lnd_macaroons.readonly);
    await click(page, "Log in");
    await page.getByRole("link", { name: "Offers", exact: true }).click();
    await sees(page, "One path");
    assert.equal(await changes.count(), 0);
    await audit(page, "offers-phone");

    await go(page, `invoices/${(await demo.json("invoice", "add", "1sat")).hash}`);
    await sees(page, HOSTILE);
    assert.match(await page.locator("dl").innerText(), /Quantity\s+3\s/);
    await page.getByRole("link", { name: id.slice(0, 10) }).click();
    await seesCode(page);
    await sees(page, "No proxy");
    assert.equal(await changes.count(), 0);
    await audit(page, "offer-phone");
    await page.unrouteAll({ behavior: "wait" });
    await go(page, "offers/0123456789");
    await sees(page, "no offer with this id");
  });
});
