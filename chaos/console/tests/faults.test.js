import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { PHONE, alter, audit, click, go, sees, until, withDemo } from "./support.js";

/** The demo's actions that inject no fault. */
const HARMLESS = ["start", "pay", "add_peer"];
/** The alarms that the machine of the test can cause, for example with a nearly full disk. */
const OF_MACHINE = ["MuxRoomEnds", "MuxSlow", "MuxJournalVolatile"];

describe("the Overview under each of the demo's faults", () => {
  const demo = withDemo();
  const region = (page, name) => page.getByRole("region", { name, exact: true });
  const figure = (page, label) => page.locator(".tile", { hasText: label }).locator(".value");
  const picture = (page, name) => page.getByRole("img", { name }).waitFor();

  /** Opens the Overview without the machine's alarms, and with the fields that `change` returns. */
  async function overview(change = () => ({})) {
    const page = await demo.page("invoices");
    await alter(page, "overview", (json) => ({
      alarms: json.alarms.filter(({ name }) => !OF_MACHINE.includes(name)),
      ...change(json),
    }));
    await go(page, "overview");
    return page;
  }

  async function act(...actions) {
    for (const action of actions) {
      const response = await demo.act(action);
      assert(response.ok, await response.text());
    }
  }

  /** For each action: the alarm that names its fault, the figures that differ from `HEALTHY`, and further checks. */
  const FAULTS = {
    kill: {
      inject: () => act({ kill: 3 }),
      alarm: "replica 3, because it is unreachable.",
      figures: { "Replicas that can still fail": /^0$/ },
      async check(page) {
        await picture(page, /Replica 3 in west: Unreachable/);
        await sees(page, "Losing zone north or south would stop payments.");
        await sees(page, "Unknown for 1 replica.");
        await sees(region(page, "Timeline").locator("li.warn"), /replica 3/i);
      },
      repair: () => act({ start: 3 }),
    },
    lose_quorum: {
      inject: () => act("lose_quorum"),
      alarm: "has no quorum",
      verdict: "This replica cannot receive payments",
      figures: {
        "Largest payment now": /^0 sat$/,
        "If a front node fails": /^0 sat$/,
        "Replicas that can still fail": /^0$/,
        "Held HTLCs": /^10$/,
      },
      async check(page) {
        await picture(page, /^(?!.*(Leader|Healthy))Replica 1/);
        await sees(region(page, "Incoming payments"), "Not confirmed by a quorum.");
        await sees(region(page, "Timeline").locator("li.bad"), /quorum/);
        await act({ kill: 1 });
        await sees(page.locator(".stale .verdict"), "The cluster's state is unknown");
      },
      async repair() {
        await act({ start: 1 }, { start: 2 }, { start: 3 });
        await until("a login works again", async () => (await fetch(demo.console)).ok);
      },
    },
    receiver: {
      async inject() {
        await act({ receiver: false });
        await act({ pay: { hash: (await demo.json("invoice", "add", "5sat")).hash } });
      },
      alarm: "MuxWebhookFails",
      repair: () => act({ receiver: true }),
    },
    traffic: {
      inject: () => act({ traffic: true }),
      alarm: /^(?=.*Jamming peer).*30 of 30/,
      figures: { "Held HTLCs": /^\d+$/ },
      async check(page) {
        await go(page, "firewall");
        const first = region(page, "Peers").locator("tbody tr").first();
        await sees(first, "Jamming peer");
        await sees(first, "30 of 30 slots");
        await page.setViewportSize(PHONE);
        const fits = (table) => table.scrollWidth <= table.clientWidth;
        assert(await page.getByRole("group", { name: "Peers" }).evaluate(fits), "a phone hides a column");
        await click(first, "Edit: limit of Jamming peer");
        await page.getByLabel("Above the limit").selectOption("Block every forward");
        await click(page, "Save");
        await sees(page, "Would block (not enforced)");
      },
      repair: () => act({ traffic: false }),
    },
  };

  /** Every figure of the Overview. */
  const HEALTHY = {
    "Largest payment now": /^[1-9][\d,]* sat$/,
    "If a front node fails": /^[1-9][\d,]* sat$/,
    "Replicas that can still fail": /^1$/,
    "Held HTLCs": /^0$/,
    "Last backup": /^(None known|Unknown)$/,
    "Free disk": /^[\d.]+ [MG]iB$/,
  };

  async function showsFigures(page, figures) {
    for (const [label, value] of Object.entries(figures)) await sees(figure(page, label), value);
    assert.deepEqual(await page.locator(".tile .label").allInnerTexts(), Object.keys(figures));
  }

  test("every action of the demo has a case or is harmless", async () => {
    // The parser's error lists the variants of `Action`, so no second list can fall behind.
    const [, expected] = (await (await demo.act("unknown")).text()).split("expected one of");
    const actions = [...expected.matchAll(/`(\w+)`/g)].map((match) => match[1]);
    assert.deepEqual(actions.sort(), [...Object.keys(FAULTS), ...HARMLESS].sort());
  });

  test("a new cluster has no alarm", async () => {
    const page = await overview();
    // The message names the alarm, which the other cases cannot.
    await sees(page, "No alarm is active.").catch(async () => assert.fail(await region(page, "Alarms").innerText()));
  });

  test("what the replica could not check is shown neither as healthy nor as zero", async () => {
    const page = await overview(({ front_nodes: nodes }) => ({
      front_nodes: nodes.map((node) => ({ ...node, reachable_msat: undefined })),
      unchecked: [{ name: "MuxLiquidityUnchecked", summary: "The amount is unknown." }],
    }));
    await sees(page.locator(".verdict.warn"), "Some checks could not be made");
    await showsFigures(page, { ...HEALTHY, "Largest payment now": /^Unknown$/, "If a front node fails": /^Unknown$/ });
  });

  test("an expected finding is no alarm", async () => {
    const page = await overview(() => ({
      alarms: [{ name: "MuxVersionsDiffer", summary: "The versions differ.", expected: true, strict_only: true }],
    }));
    await sees(region(page, "Not checked"), "The versions differ.");
    await sees(page, "No alarm is active.");
  });

  test("a proxy that is down looks different from a node that is, and each banner's words fit its colour", async () => {
    for (const [outage, description] of [
      ["proxy", /: Unknown, proxy down\./],
      ["node", /: Node down\./],
    ]) {
      const page = await overview(({ front_nodes: [first, ...others] }) => ({
        front_nodes: [{ ...first, healthy: false, link_owner: "0", standbys: [], has_proxy: true, outage }, ...others],
        alarms: [{ name: "MuxNoStream", critical: true, summary: "It cannot receive payments." }],
        receiving: { state: "degraded", text: "One front node is unhealthy." },
        sending: { state: "down", text: "No node can pay." },
      }));
      await picture(page, description);
      assert.equal(await page.locator(".proxy.bad").count(), outage === "proxy" ? 1 : 0);
      const titles = (tone) => page.locator(`.verdict.${tone} .title`).allInnerTexts();
      assert.deepEqual(await titles("warn"), ["Receiving is degraded"]);
      assert.deepEqual(await titles("bad"), ["Not sending payments", "Act now"]);
    }
  });

  for (const [name, fault] of Object.entries(FAULTS)) {
    test(`${name}: an alarm names the fault, and the figures agree`, async (context) => {
      const page = await overview();
      await sees(page, "No alarm is active.");
      await showsFigures(page, HEALTHY);
      context.after(fault.repair);
      await fault.inject();
      await sees(region(page, "Alarms"), fault.alarm);
      await sees(page.locator(".verdict:not(.good)"), fault.verdict ?? /needs? your attention/);
      await showsFigures(page, { ...HEALTHY, ...fault.figures });
      await fault.check?.(page);
    });
  }

  test("a backup shows its age, and a new channel its balance", async () => {
    await demo.muxcli(["backup", "save", `${demo.dir}/backup`]);
    await act({ add_peer: "Bakery" }, { add_peer: "Butcher" });
    const page = await overview();
    await sees(figure(page, "Last backup"), /^\d+ s ago$/);
    await go(page, "front-nodes");
    await region(page, "Channels").getByRole("button", { name: "Show all" }).first().click();
    await sees(region(page, "Channels"), "2,500,000 sat local");
    await audit(page, "channels");
  });
});
