import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { describe, test } from "node:test";
import { promisify } from "node:util";
import { DEMO } from "../harness.js";
import { DESKTOP, PHONE, alter, audit, go, sees, until, withDemo } from "./support.js";

const HOSTILE = `<img src=x onerror=alert(1)>"'&amp;`;

describe("the Sending page", () => {
  const demo = withDemo();
  const region = (page, name) => page.getByRole("region", { name, exact: true });
  const rows = (page) => region(page, "History").locator("tbody tr");
  const hasRows = (page, count) =>
    until(`the list has ${count} rows`, async () => (await rows(page).count()) === count);

  async function invoice(sat, ...flags) {
    return (await promisify(execFile)(DEMO, ["invoice", `--amount-msat=${sat * 1_000}`, ...flags])).stdout.trim();
  }

  /** Runs `muxcli pay`, and returns its exit code and output. */
  async function pay(request, macaroon = demo.sending.macaroon) {
    const {
      code = 0,
      stdout,
      stderr,
    } = await demo.muxcli(["--json", "pay", request, "--yes"], macaroon).catch((e) => e);
    return { code, stderr, ...(stdout && JSON.parse(stdout)) };
  }

  async function auditBoth(page, name) {
    for (const [size, viewport, colorScheme] of [
      ["phone", PHONE, "dark"],
      ["desktop", DESKTOP, "light"],
    ]) {
      await page.setViewportSize(viewport);
      await page.emulateMedia({ colorScheme });
      await audit(page, `${name}-${size}`);
    }
  }

  test("shows the paying nodes and the budget before the first payment", async () => {
    const page = await demo.page("payments");
    await sees(page, "No payments yet");
    await sees(page, "Sending payments of up to about");
    assert.match(await region(page, "Paying nodes").innerText(), /alice\s+Ready/);
    await sees(region(page, "Budgets"), "0 sat of 10,000,000 sat per day");
    await auditBoth(page, "payments-new");
  });

  test("follows a payment whose replica is killed, and shows why another one failed", async () => {
    const page = await demo.page("payments");
    const paying = pay(await invoice(2_500, "--hold-ms=8000"));
    await sees(rows(page), "In flight");
    await sees(region(page, "Budgets"), "reserved for payments in flight");
    assert((await demo.act({ kill: demo.replicas[0].id })).ok);
    const paid = await paying;
    assert.equal(paid.code, 0, paid.stderr);
    assert.match(paid.stderr, /tracking the payment without sending it again/);
    assert((await demo.act({ start: demo.replicas[0].id })).ok);
    await sees(rows(page), "Paid");
    await sees(page, "In 1 payment.");
    await page.getByRole("link", { name: paid.hash.slice(0, 10) }).click();
    await sees(page, paid.preimage);
    assert.match(await region(page, "Attempts").innerText(), /Paid\s+Through (alice|bob)/);
    await auditBoth(page, "payment-paid");

    const unroutable = await invoice(700, "--result=no-route");
    assert.deepEqual([(await pay(unroutable)).code, (await pay(unroutable)).code], [1, 1]);
    await go(page, "payments");
    await page.getByLabel("State").selectOption("Failed");
    await hasRows(page, 2);
    await rows(page).last().getByRole("link").click();
    await sees(page, "The invoice was sent again after this payment failed.");
    assert.match(await region(page, "Attempts").innerText(), /Failed\s+Through (alice|bob)\s+.*route/);
    await auditBoth(page, "payment-failed");
    await go(page, `payments/${"0".repeat(64)}`);
    await sees(page, "The cluster has no outgoing payment with this hash");
  });

  test("keeps users' text as text, warns of a budget that is nearly used, and pages", async () => {
    const macaroon = `${demo.dir}/hostile.macaroon`;
    const limits = ["--per-payment=1000sat", "--per-day=1000sat", "--save-to", macaroon];
    await demo.muxcli(["budget", "add", HOSTILE, ...limits], demo.sending.budget_admin_macaroon);
    const paid = await pay(await invoice(950), macaroon);
    const page = await demo.page("payments");
    await alter(page, "sending/payments", ({ payments }) => ({
      payments: payments.map((payment) => ({ ...payment, description: HOSTILE })),
    }));
    await sees(region(page, "Budgets"), HOSTILE);
    await sees(region(page, "Budgets"), "Nearly used");
    await sees(rows(page), HOSTILE);
    assert.equal(await page.locator("main :is(img, button:not([role=search] *))").count(), 0);
    await auditBoth(page, "payments");
    await page.unrouteAll({ behavior: "wait" });
    await go(page, `payments/${paid.hash}`);
    await sees(page, HOSTILE);
    await go(page, "overview");
    await page.getByRole("link", { name: "MuxBudgetNearlyUsed" }).click();
    await page.getByRole("heading", { name: "Resolution" }).waitFor();

    const refused = await invoice(900);
    for (let count = 0; count < 23; count++) assert.match((await pay(refused, macaroon)).stderr, /the budget has/);
    await go(page, "payments");
    await hasRows(page, 25);
    await page.getByRole("link", { name: "Older" }).click();
    await hasRows(page, 2);
    await page.getByRole("link", { name: "Newest" }).click();
    await hasRows(page, 25);
    await page.getByLabel("State").selectOption("In flight");
    await sees(page, "No payments match");
    await alter(page, "sending/payments", () => ({ next_before_index: "9", reached_ms: "1000000000000" }));
    await sees(page, /Searched back to .*2001.* Older ones may match/);
    await page.unrouteAll({ behavior: "wait" });
  });

  test("explains a payment in doubt, a restore, sending that is off, and an error", async () => {
    const page = await demo.page("overview");
    const totals = { succeeded: "0", failed: "0", in_flight: "0" };
    const attempts = [{ front_node: "", front_node_alias: "bob", failure: "" }];
    const doubtful = { hash: btoa("h".repeat(32)), amount_msat: "2500000", doubt: HOSTILE, attempts };
    const offline = { connected: false, last_error: "the front node is unreachable" };
    for (const [name, change, text] of [
      [
        "doubt",
        ({ nodes }) => ({ in_doubt: [doubtful], nodes: nodes.map((node) => ({ ...node, ...offline })) }),
        "muxcli payment resolve",
      ],
      ["restored", () => ({ needs_reconciliation: true }), "muxcli payment reconcile --former-replicas-stopped"],
      ["off", () => ({ nodes: [], budgets: [], ...totals }), "This cluster only receives."],
    ]) {
      await alter(page, "sending", change);
      await go(page, "payments?state=OUTGOING_PAYMENT_STATE_SUCCEEDED");
      await sees(page, text);
      assert.equal(await region(page, "History").count(), name === "doubt" ? 1 : 0);
      assert.equal(await page.locator("main img").count(), 0);
      await auditBoth(page, `payments-${name}`);
      await page.unrouteAll({ behavior: "wait" });
    }
    await go(page, "overview");
    const { promise, resolve } = deferred();
    await page.route(/\/mux\/v1\/sending\?/, async (request) => {
      await promise;
      await request.fulfill({ status: 503, json: { code: 14, message: "this replica is starting" } });
    });
    await go(page, "payments");
    await page.locator(".loading").waitFor();
    resolve();
    await sees(page, "This replica is starting");
    await auditBoth(page, "payments-error");
  });
});

function deferred() {
  let resolve;
  const promise = new Promise((given) => (resolve = given));
  return { promise, resolve };
}
