import assert from "node:assert/strict";
import { createHash, randomBytes } from "node:crypto";
import { readFileSync } from "node:fs";
import { describe, test } from "node:test";
import { DESKTOP, PHONE, audit, click, go, run, sees, until, withDemo } from "./support.js";

const HOSTILE = `=1+1<img src=x onerror=alert(1)>"'&amp;=2`;

describe("a cluster's console", () => {
  const demo = withDemo();
  const hashOf = (page) => page.url().split("/").at(-1);
  const tokenOf = (page) => page.evaluate(() => localStorage.getItem("mux-session"));
  const servedBy = async (page) => Number((await page.locator("#served-by").innerText()).split(" ").at(-1));
  const { auditLines } = demo;

  async function create(page, { amount, description = "", hash }) {
    await go(page, "invoices");
    await click(page, "New invoice");
    await page.getByLabel("Amount in sat").fill(amount);
    await page.getByLabel("Description", { exact: true }).fill(description);
    if (hash) {
      await page.getByText("Hold invoice").click();
      await page.getByLabel(/^Payment hash\s*The payment/).fill(hash);
    }
    await click(page, "Create");
    await page.getByRole("img", { name: "QR code" }).waitFor();
    return hashOf(page);
  }

  test("an empty cluster says what to do next", async () => {
    const page = await demo.page("overview");
    await sees(page, /^Receiving payments$/);
    await sees(page, "No payments in this period");
    await go(page, "invoices");
    await sees(page, "No invoices yet");
    await go(page, "applications");
    await sees(page, "No applications yet");
    await go(page, "webhooks");
    await sees(page, "No webhooks yet");
    // The events of the following tests become dead letters, which takes a minute.
    assert((await demo.act({ receiver: false })).ok);
  });

  test("an invoice is created by keyboard, refuses too little, and turns to paid", async () => {
    const page = await demo.page("invoices");
    await page.getByRole("button", { name: "New invoice" }).press("Enter");
    await page.keyboard.type("2.500");
    await page.keyboard.press("Tab");
    await page.keyboard.type("Tea\n");
    await sees(page, "a point is ambiguous");
    await page.keyboard.press("Shift+Tab");
    await page.keyboard.type("2,500\n");
    await page.getByRole("img", { name: "QR code" }).waitFor();
    await sees(page, "Tea");
    await demo.act({ pay: { hash: hashOf(page), amount_msat: 1_000 } });
    await sees(page, "The payment's total was below the invoice amount");
    await click(page, "Pay this invoice");
    await sees(page, "LND has confirmed every part.");
    assert.equal(await page.getByRole("img", { name: "QR code" }).count(), 0);
    assert.match(await page.getByRole("region", { name: "Parts" }).innerText(), /(alice|bob)[\s\S]* sat\s+Settled/);
    await sees(page.getByRole("region", { name: "Timeline" }), "Decided to settle");
    assert(auditLines().some((line) => /InvoiceService\/AddInvoice.*2500000 msat.*console.{1,2}true/.test(line)));
  });

  test("held payments show their deadline, and are settled or canceled", async () => {
    const page = await demo.page("invoices");
    for (const action of ["Settle", "Cancel invoice"]) {
      const preimage = randomBytes(32);
      const hash = await create(page, { amount: "700", hash: createHash("sha256").update(preimage).digest("hex") });
      const payment = demo.act({ pay: { hash } });
      await sees(page, "The payment then goes back to the payer.");
      await go(page, "invoices?state=INVOICE_STATE_ACCEPTED");
      await page.getByRole("link", { name: hash.slice(0, 10) }).click();
      await click(page, action);
      if (action === "Settle") await page.getByLabel("Preimage").fill(preimage.toString("hex"));
      await audit(page, `dialog-${action.split(" ")[0].toLowerCase()}`);
      await click(page.getByRole("dialog"), action);
      assert.equal((await payment).ok, action === "Settle");
      await sees(page, action === "Settle" ? "LND has confirmed every part." : "It can no longer be paid.");
    }
  });

  test("a payment that waits for the application shows its timeout, not its block deadline", async () => {
    await demo.muxcli(["settings", "--auto-settle", "false"]);
    const page = await demo.page("invoices");
    const payment = demo.act({ pay: { hash: await create(page, { amount: "3" }) } });
    await page.getByRole("button", { name: "Settle" }).waitFor();
    await sees(page, /in \d+ s\. The payment then goes back/);
    await click(page, "Cancel invoice");
    await click(page.getByRole("dialog"), "Cancel invoice");
    await payment;
    await demo.muxcli(["settings", "--auto-settle", "true"]);
  });

  test("hostile text stays text in the pages and in the export, whose total matches", async () => {
    const page = await demo.page("invoices");
    const hash = await create(page, { amount: "1001 msat", description: HOSTILE });
    assert((await demo.act({ pay: { hash } })).ok);
    await demo.act({ add_peer: `${HOSTILE}\u202e` });
    await demo.json("webhook", "add", `${demo.console}demo/webhook`, "--description", HOSTILE);
    for (const route of [`invoices/${hash}`, "firewall", "webhooks", "invoices"]) {
      await go(page, route);
      await sees(page, HOSTILE);
      assert.equal(await page.locator("main img").count(), 0, route);
    }
    await click(page, "Export CSV");
    await page.getByLabel("First day").fill("2020-01-01");
    await page.getByLabel("Last day").fill("2999-01-01");
    const [download] = await Promise.all([page.waitForEvent("download"), click(page, "Download")]);
    const csv = readFileSync(await download.path(), "utf8");
    const exported = await demo.muxcli(["invoice", "export"]);
    assert.equal(csv, exported.stdout);
    assert(csv.includes(`\r\n"'${HOSTILE.replace('"', '""').replace(";", ";'")}",`), csv);
    const amounts = [...csv.matchAll(/"SETTLED",(\d+)/g)].map((match) => Number(match[1]));
    assert.deepEqual(amounts, [2_500_000, 700_000, 1_001]);
    assert.match(exported.stderr, /received: 3201001 msat/);
    await sees(page, "3 invoices with 3,201,001 msat");
    await go(page, "overview");
    await sees(page, "3,201.001 sat");
  });

  test("the policy stops injected HTML, and another origin has no credential to use", async () => {
    const response = await demo.call("GET", "console/");
    assert.match(
      response.headers.get("content-security-policy"),
      /default-src 'none'; script-src 'self';.*trusted-types 'none'/,
    );
    const page = await demo.page("overview");
    assert.deepEqual(await page.context().cookies(), []);
    assert.equal(await page.evaluate(async () => (await fetch("/mux/v1/invoices", { method: "POST" })).status), 401);
    const preflight = await fetch(`${demo.console}mux/v1/invoices`, {
      method: "OPTIONS",
      headers: { Origin: "https://other.example" },
    });
    assert.equal(preflight.headers.get("access-control-allow-origin"), null);
  });

  test("invoices are paged in both directions, and found by description, short hash and payment request", async () => {
    const admin = readFileSync(demo.replicas[0].macaroon, "hex");
    const added = [];
    for (let number = 0; number < 30; number++) {
      added.push(await (await demo.call("POST", "mux/v1/invoices", admin, { description: `Order ${number}.` })).json());
    }
    const page = await demo.page("invoices?state=INVOICE_STATE_OPEN");
    await page.getByRole("link", { name: "Older" }).click();
    await sees(page, "Order 0.");
    assert.equal(await page.locator("tbody tr").count(), 5);
    await page.getByRole("link", { name: "Newer" }).press("Enter");
    await sees(page, "Order 29.");
    assert.match(await page.locator("tbody").innerText(), /Order 29\.[\s\S]*Order 5\./);
    await page.getByRole("searchbox").fill("order");
    await click(page, "Find");
    await sees(page, /Searched back to .+ Older ones may match/);
    await click(page, "More");
    await sees(page, "Order 0.");
    await page.getByRole("searchbox").fill("tea");
    await click(page, "Find");
    await sees(page.locator("tbody"), "Tea");
    assert.equal(await page.locator("tbody tr").count(), 1);
    await page.getByRole("searchbox").fill(`${Buffer.from(added[3].hash, "base64").toString("hex").slice(0, 10)}…`);
    await click(page, "Find");
    await sees(page, "Order 3.");
    assert.equal(await page.locator("tbody tr").count(), 1);
    await page.getByRole("searchbox").fill(` LIGHTNING:${added[7].payment_request.toUpperCase()} `);
    await click(page, "Find");
    await sees(page, "Order 7.");
    await page.locator("tbody a").click();
    await page.waitForURL(new RegExp(`${Buffer.from(added[7].hash, "base64").toString("hex")}$`));
    await click(page, "Cancel invoice");
    await page.goBack();
    await page.getByRole("dialog").waitFor({ state: "detached" });
    await sees(page.locator("tbody"), "Order 7.");
    for (const [route, field] of [
      ["reference", "text"],
      ["qr", "payment_request"],
    ]) {
      const response = await demo.call("POST", `mux/v1/invoice/${route}`, admin, { [field]: "a".repeat(100_000) });
      assert.match(await response.text(), /the limit is 8192 bytes/);
    }
  });

  test("a changed limit takes effect on the jamming peer, and many limits change at once", async () => {
    const page = await demo.page("firewall");
    await page.getByLabel("Traffic with a jamming peer").click();
    await page.getByLabel("Search peers").fill("jamming");
    await sees(page, "1–1 of 1.");
    await click(page, "Edit: limit of Jamming peer");
    await page.getByLabel("Pending HTLCs").fill("1");
    await page.keyboard.press("Enter");
    const row = page.getByRole("region", { name: "Peers" }).locator("tbody tr");
    await sees(page, "The limit is saved, but the firewall only observes");
    await sees(row, "1 pending (not enforced)");
    await click(page, "Enforce");
    await click(page.getByRole("dialog"), "Enforce");
    await sees(page, "Enforcing");
    await sees(row, /^1 pending$/);
    await until("the peer's own limit rejects its forwards", async () => {
      const admin = readFileSync(demo.replicas[0].macaroon, "hex");
      const status = await (await demo.call("GET", "mux/v1/firewall/status?front_node=alice", admin)).json();
      return status.front_nodes[0].rules.some(
        ({ rule, last_hour }) => rule === "max_pending" && last_hour.rejected !== "0",
      );
    });
    await sees(page.getByRole("region", { name: "HTLC slots" }), "Slow peer");
    await page.getByLabel("Search peers").fill("");
    await click(page, "Peer");
    await until("the peers are sorted by alias", async () =>
      /Coffee shop[\s\S]*Exchange[\s\S]*Wallet/.test((await row.allInnerTexts()).join()),
    );
    await page.getByLabel("Select Exchange").check();
    await page.getByLabel("Select Jamming peer").check();
    await click(page, "Set limit: the selected peers");
    await page.getByLabel("Sat per HTLC").fill("1 000 000");
    await audit(page, "firewall-editor");
    await click(page, "Save");
    await sees(page, "The limit applies at every front node.");
    await until("both limits apply", async () => (await row.getByText("1,000,000 sat per HTLC").count()) === 2);
    await sees(row, "1 pending, 1,000,000 sat per HTLC");
  });

  test("every page passes axe on a desktop and a phone, in light and dark", async () => {
    const page = await demo.page("overview");
    const open = await create(page, { amount: "21000", description: "Two coffees and a croissant" });
    const paid = (await demo.muxcli(["invoice", "export"])).stdout.match(/[0-9a-f]{64}/)[0];
    const pages = {
      overview: ".topology",
      invoices: "tbody",
      "front-nodes": ".balances li",
      replicas: "tbody",
      firewall: "button.sort",
      webhooks: "h2",
    };
    const routes = [
      ...Object.entries(pages),
      [`invoices/${open}`, ".qr", "invoice-open"],
      [`invoices/${paid}`, ".timeline", "invoice-paid"],
    ];
    for (const [route, ready, name = route] of routes) {
      await go(page, route);
      await page.locator(ready).first().waitFor();
      for (const [size, viewport, colorScheme] of [
        ["desktop", DESKTOP, "light"],
        ["phone", PHONE, "dark"],
      ]) {
        await page.setViewportSize(viewport);
        await page.emulateMedia({ colorScheme });
        await audit(page, `${name}-${size}`);
      }
    }
    await demo.act({ traffic: false });
  });

  test("a read-only login sees the data and can change nothing", async () => {
    const page = await demo.open(`${demo.console}console/`);
    await page.getByLabel("Or paste a macaroon").fill("02ab");
    await click(page, "Log in");
    await sees(page, "malformed or was not issued by this cluster");
    await audit(page, "login");
    await page.getByLabel("Or paste a macaroon").clear();
    await page.getByLabel("Macaroon file").setInputFiles(demo.replicas[0].lnd_macaroons.readonly);
    await click(page, "Log in");
    await sees(page, /^Receiving payments$/);
    for (const [route, ready] of [
      ["invoices?state=INVOICE_STATE_OPEN", "tbody a"],
      [`invoices/${(await demo.json("invoice", "add", "1sat")).hash}`, ".qr"],
      ["front-nodes", "progress"],
      ["replicas", "tbody"],
      ["firewall", "button.sort"],
      ["webhooks", "text=Your login cannot view this page"],
    ]) {
      await go(page, route);
      await page.locator(ready).first().waitFor();
      assert.equal(
        await page
          .getByRole("button", { name: /New invoice|Cancel|Settle$|Disable|Drain|Edit|Enforce|observe/ })
          .count(),
        0,
        route,
      );
    }
    const token = await tokenOf(page);
    const { paths } = await (await demo.call("GET", "openapi.json")).json();
    const permitted = [
      "/mux/v1/logout",
      "/mux/v1/invoice/reference",
      "/mux/v1/invoice/qr",
      "/mux/v1/search/invoices",
      "/mux/v1/search/payments",
    ];
    const writes = Object.keys(paths).filter(
      (path) => path.startsWith("/mux/") && paths[path].post && !permitted.includes(path),
    );
    assert(writes.length >= 9);
    for (const path of writes) {
      assert.equal(
        (await demo.call("POST", path.slice(1), token, {})).status,
        // These two take only a macaroon, and no session.
        ["/mux/v1/login", "/mux/v1/pay"].includes(path) ? 401 : 403,
        path,
      );
    }
    await click(page, "Log out");
    await page.getByLabel("Macaroon file").waitFor();
    assert.equal((await demo.call("GET", "mux/v1/invoices", token)).status, 401);
  });

  test("a link logs in on any replica, its tokens do nothing else, and a revocation ends the session", async () => {
    const file = `${demo.dir}/visitor.macaroon`;
    await demo.muxcli(["bakemacaroon", "--root-key-id", "77", "--save-to", file, "invoices:read", "macaroon:generate"]);
    const link = new URL((await demo.muxcli(["console"], file)).stdout.trim());
    assert.equal(link.host, demo.replicas[0].grpc);
    assert.equal((await demo.call("GET", "mux/v1/invoices", link.hash.split("=")[1])).status, 401);
    link.host = demo.replicas[2].grpc;
    const page = await demo.open(link.href);
    await sees(page, "via replica 3");
    await page.locator("tbody a").first().waitFor();
    assert(!page.url().includes("login"));
    assert.equal((await demo.call("POST", "mux/v1/login", link.hash.split("=")[1], {})).status, 401);
    const bake = await demo.call("POST", "v1/macaroon", await tokenOf(page), {
      permissions: [{ entity: "info", action: "read" }],
    });
    assert.match(await bake.text(), /it is a console token/);
    await demo.muxcli(["macaroon", "revoke", "77"]);
    await sees(page, "This macaroon is revoked");
  });

  test("a link from a replica's configuration can be revoked, and a bad link ends no session", async () => {
    const { link, root_key_id: id } = JSON.parse(
      (await run(["--config", `${demo.dir}/cluster/replica-1/muxd.toml`, "--json", "console"])).stdout,
    );
    const page = await demo.open(link);
    await sees(page, /^Receiving payments$/);
    await page.evaluate(() => (location.hash = "#login=02ab"));
    await sees(page, "malformed or was not issued");
    await go(page, "front-nodes");
    await page.locator("progress").first().waitFor();
    await demo.muxcli(["macaroon", "revoke", String(id)]);
    await sees(page, "This macaroon is revoked");
  });

  test("a server that hangs makes the data stale, and an error survives its closed form", async () => {
    const page = await demo.page("firewall");
    await click(page, "Edit: limit of Exchange");
    const stalled = [];
    await page.route("**/mux/v1/**", (route) => route.request().method() === "POST" && stalled.push(route));
    await click(page, "Save");
    await page.keyboard.press("Escape");
    await page.locator(".editor").waitFor({ state: "detached" });
    await until("the request is sent", () => stalled.length);
    await stalled[0].fulfill({ status: 503, json: { code: 14, message: "no leader is known" } });
    await sees(page, "No leader is known");
    await sees(page, "The server has not responded yet.");
    await sees(page, "No connection.");
  });

  test("a failing webhook shows its error, and a dead letter is redelivered", async () => {
    const page = await demo.page("webhooks");
    await sees(page, "and will be retried");
    const webhook = page.locator("main section").first();
    const letter = webhook.getByRole("button", { name: /^Redeliver event/ }).last();
    await letter.waitFor({ timeout: 180_000 });
    const name = await letter.getAttribute("aria-label");
    await audit(page, "webhooks-dead-letters");
    await click(webhook, name);
    await sees(page, "was not delivered");
    await demo.act({ receiver: true });
    await click(webhook, name);
    await webhook.getByRole("button", { name, exact: true }).waitFor({ state: "detached" });
  });

  test("a front node is disabled and another replica is drained, each after a confirmation", async () => {
    const page = await demo.page("front-nodes");
    for (const [verb, effect] of [
      ["Disable", "1 healthy front node will remain"],
      ["Enable", "can have a route hint for it again"],
    ]) {
      await click(page, `${verb} bob`);
      await sees(page, effect);
      await click(page.getByRole("dialog"), verb);
    }
    await go(page, "replicas");
    const other = ((await servedBy(page)) % 3) + 1;
    await click(page, `Drain replica ${other}`);
    await sees(page, "the failure of another replica stops payments");
    await click(page.getByRole("dialog"), "Drain");
    await click(page, `Start replica ${other}`);
    assert(auditLines().some((line) => new RegExp(`DrainReplica.*replica ${other}.*Ok`).test(line)));
    await until("the replica is back", async () =>
      (await demo.json("member", "list")).members.every((member) => member.reachable),
    );
  });

  test("the page carries on when its replica dies, and marks stale data without a quorum", async () => {
    const page = await demo.page("invoices");
    const hash = await create(page, { amount: "5" });
    const first = await servedBy(page);
    await click(page, `Kill replica ${first}`);
    await until("another replica serves the page", async () => (await servedBy(page)) !== first);
    const second = await servedBy(page);
    await click(page, "Pay this invoice");
    await sees(page, "LND has confirmed every part.");
    await go(page, "overview");
    await sees(page, `replica ${first}, because it is unreachable.`);
    await sees(page, /Losing zone \w+ or \w+ would stop payments/);
    await click(page, `Kill replica ${6 - first - second}`);
    await sees(page, "No quorum.");
    await sees(page, "This replica cannot receive payments");
    await audit(page, "overview-no-quorum");
    await go(page, `invoices/${hash}`);
    await sees(page, "Not confirmed by a quorum.");
    await click(page, `Kill replica ${second}`);
    await sees(page, "No connection.");
    await sees(page, "Last updated");
    for (const id of [1, 2, 3]) await click(page, `Start replica ${id}`);
    await page.locator(".banner, .stale").first().waitFor({ state: "detached" });
    await sees(page, "LND has confirmed every part.");
  });
});
