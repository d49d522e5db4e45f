import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { describe, test } from "node:test";
import { BackupCheck } from "../../../node/console/assets/backup-check.js";
import { DESKTOP, PHONE, alter, audit, click, go, run, sees, until, withDemo } from "./support.js";

const HOSTILE = `<img src=x onerror=alert(1)>"'&amp;`;

describe("webhooks, Lightning addresses, backups and the menu", () => {
  const demo = withDemo();
  const menu = (page) => page.getByRole("navigation", { name: "Pages", exact: true });
  const isAudited = (rpc) =>
    until(`the audit log has ${rpc}`, () =>
      demo.auditLines().some((line) => new RegExp(`${rpc}.*Ok.*console.{1,2}true`).test(line)),
    );

  async function logIn(macaroon) {
    const page = await demo.open(`${demo.console}console/`);
    await page.getByLabel("Macaroon file").setInputFiles(macaroon);
    await click(page, "Log in");
    await menu(page).waitFor();
    return page;
  }

  /** Fills the open dialog's fields by the starts of their labels, and submits it. */
  async function add(page, fields) {
    const dialog = page.getByRole("dialog");
    for (const [label, text] of Object.entries(fields)) await dialog.getByLabel(new RegExp(`^${label}`)).fill(text);
    await click(dialog, "Add");
  }

  test("a new webhook's secret stays until it is stored, and is then shown nowhere", async () => {
    const page = await demo.page("webhooks", { viewport: PHONE });
    const warnsOnLeaving = () => page.evaluate(() => !dispatchEvent(new Event("beforeunload", { cancelable: true })));
    await click(page, "New webhook");
    await page.getByLabel("Include outgoing payments").check();
    await add(page, { URL: ` ${demo.console}demo/webhook `, Description: HOSTILE, Application: "nobody" });
    await sees(page.getByRole("dialog"), 'Unknown application "nobody"');
    await audit(page, "webhook-dialog");
    await add(page, { Application: "" });
    const heading = await page.locator("h2:focus", { hasText: "Signing secret of webhook" }).innerText();
    const { secret } = await demo.json("webhook", "secret", heading.split(" ").at(-1));
    await sees(page, HOSTILE);
    await audit(page, "webhook-secret");

    await page.keyboard.press("Escape");
    await click(page, "Hide secret");
    await go(page, "invoices");
    assert(await warnsOnLeaving());
    const [listed] = await Promise.all([page.waitForResponse(/\/mux\/v1\/webhooks\?/), go(page, "webhooks")]);
    assert.notEqual((await listed.json()).webhooks[0].payments, null);
    await sees(page, HOSTILE);
    await sees(page, secret);
    assert(!(await page.evaluate(() => JSON.stringify([localStorage, sessionStorage]))).includes(secret));

    await page.getByLabel("I have stored the secret").check();
    await click(page, "Hide secret");
    await page.getByText(secret).waitFor({ state: "detached" });
    assert(!(await warnsOnLeaving()));
    await isAudited("AddWebhook");
  });

  test("an address is added, and is replaced only after a confirmation", async () => {
    const page = await demo.page("addresses");
    const dialog = page.getByRole("dialog");
    await sees(page, "No Lightning addresses yet");
    await click(page, "New address");
    await add(page, { Name: "tip jar", Description: HOSTILE, Maximum: "50,000 sat" });
    await sees(dialog, "is not a valid name for a Lightning address");
    await add(page, { Name: "tips" });
    await sees(page.locator("tbody"), HOSTILE);
    assert.match(await page.locator("tbody").innerText(), /tips@pay\.example\s+1 to 50,000/);
    assert.equal(await page.locator("main img").count(), 0);
    await audit(page, "addresses-desktop");

    await page.setViewportSize(PHONE);
    await page.emulateMedia({ colorScheme: "dark" });
    await click(page, "New address");
    await add(page, { Name: " Tips@pay.example", Minimum: "10" });
    await sees(dialog, "The address tips already exists.");
    await audit(page, "address-dialog");
    assert.match((await demo.muxcli(["--json", "address", "list"])).stdout, /onerror/);
    await dialog.getByLabel("Replace all settings of tips").check();
    await add(page, {});
    await sees(page.locator("tbody"), "10 to 1,000,000");
    await audit(page, "addresses-phone");
    await isAudited("AddAddress");
  });

  test("a warning about the addresses is shown as the replica words it", async () => {
    const page = await demo.page("invoices");
    await alter(page, "addresses", () => ({ warnings: ["the domain is not set"] }));
    await go(page, "addresses");
    await sees(page.locator(".verdict.warn"), "The domain is not set");
    await page.unrouteAll({ behavior: "wait" });
  });

  test("a downloaded backup passes muxcli's check, is audited, and does not count as stored", async () => {
    const page = await demo.page("backup", { viewport: PHONE });
    await sees(page, "only the seed opens the file");
    const [download] = await Promise.all([page.waitForEvent("download"), click(page, "Download")]);
    assert.match(download.suggestedFilename(), /^mux-\d{4}-\d\d-\d\d-\d{4}\.backup$/);
    const { bytes } = JSON.parse((await run(["--json", "backup", "inspect", await download.path()])).stdout);
    await sees(page, `All ${bytes.toLocaleString("en-US")} bytes arrived`);
    await audit(page, "backup-phone");
    await isAudited("SaveBackup");
    for (const replica of demo.replicas) {
      const metrics = await (await fetch(`http://${replica.metrics}/metrics`)).text();
      const times = [...metrics.matchAll(/^mux_backup_(?:last|stored)_timestamp_seconds\S* (\S+)$/gm)];
      assert.deepEqual(
        times.map((match) => Number(match[1])),
        [0, 0],
      );
    }

    // The API does not promise that a chunk ends with a frame.
    const [check, file] = [new BackupCheck(), readFileSync(await download.path())];
    for (let at = 0; at < file.length; at += 7) {
      assert.throws(() => check.finish(), /ended before/);
      check.add(file.subarray(at, at + 7));
    }
    check.finish();
  });

  test("a backup that is cut short, damaged or refused leaves no file", async () => {
    const admin = readFileSync(demo.replicas[0].macaroon, "hex");
    const lines = (await (await demo.call("POST", "mux/v1/backup", admin, {})).text()).split(/(?<=\n)/);
    const [start, last] = [lines.slice(0, -1).join(""), lines.at(-1)];
    const damaged = Buffer.from(JSON.parse(last).result.data, "base64");
    damaged[damaged.length - 5] ^= 1;
    const line = (json) => `${JSON.stringify(json)}\n`;
    const page = await demo.page("backup");
    const files = [];
    page.on("download", (file) => files.push(file));
    let response;
    await page.route(/\/mux\/v1\/backup$/, (request) => request.fulfill(response));
    for (const [status, body, reason] of [
      [200, start, "The download ended before the backup did."],
      [200, start + last.slice(0, -9), "The connection to the server was lost."],
      [200, start + line({ result: { data: damaged.toString("base64") } }), "The data was damaged"],
      [200, start + line({ error: { code: 10, message: "records were removed" } }), "Records were removed"],
      [503, line({ error: { code: 14, message: "no leader is known" } }), "No leader is known"],
    ]) {
      response = { status, body };
      await click(page, "Download");
      await sees(page, `No backup was saved. ${reason}`);
    }
    assert.equal(files.length, 0);
  });

  test("a read-only login and an application are offered only what they may do", async () => {
    await demo.muxcli(["app", "add", "shop", "--dir", demo.dir]);
    await demo.muxcli(["app", "set", "shop", "--grant", "webhooks"]);
    const reader = await logIn(demo.replicas[0].lnd_macaroons.readonly);
    const shop = await logIn(`${demo.dir}/shop.macaroon`);
    for (const [page, text] of [
      [reader, "tips@pay.example"],
      [shop, "No Lightning addresses yet"],
    ]) {
      await go(page, "addresses");
      await sees(page, text);
      assert.equal(await page.getByRole("button", { name: "New address" }).count(), 0);
      assert.equal(await menu(page).getByRole("link", { name: "Backup" }).count(), 0);
      const token = await page.evaluate(() => localStorage.getItem("mux-session"));
      assert.equal((await demo.call("POST", "mux/v1/backup", token, {})).status, 403);
    }
    await menu(shop).getByRole("link", { name: "Webhooks" }).click();
    await sees(shop, "No webhooks yet");
    await click(shop, "New webhook");
    assert.equal(await shop.getByRole("dialog").getByLabel("Application").count(), 0);
    await add(shop, { URL: `${demo.console}demo/webhook` });
    await sees(shop, "Only for the application shop.");
    await sees(shop, "whsec_");

    await click(shop, "Log out");
    await shop.getByLabel("Macaroon file").setInputFiles(demo.replicas[0].macaroon);
    await click(shop, "Log in");
    await sees(shop, HOSTILE);
    assert.equal(await shop.getByText("whsec_").count(), 0, "the next login sees the secret");
  });

  test("the menu takes one row at 360 px and on a desktop, and shows the current page", async () => {
    const page = await demo.page("invoices");
    for (const viewport of [{ width: 360, height: 740 }, DESKTOP]) {
      await page.setViewportSize(viewport);
      for (const name of ["Backup", "Overview"]) {
        await go(page, name.toLowerCase());
        const current = await menu(page).locator("[aria-current]", { hasText: name }).boundingBox();
        assert(current.x >= 0 && current.x + current.width <= viewport.width, `${name} is off the screen`);
        const tops = await menu(page).evaluate((nav) => [...nav.children].map((link) => link.offsetTop));
        assert.deepEqual([tops.length, new Set(tops).size], [13, 1]);
        assert(await page.locator("header").evaluate((header) => header.scrollWidth <= innerWidth), "it is too wide");
      }
    }
  });
});
