// The Overview page: whether the cluster can receive, how much, and what can still fail.

import { get, may } from "../api.js";
import { h } from "../dom.js";
import { count, plural, wholeSat } from "../format.js";
import { Live } from "../live.js";
import { badge, card, foreign, loaded, tile } from "../parts.js";
import { paymentsCard } from "./chart.js";
import { topology } from "./topology.js";

/** @import { Message } from "../api.js" */
/** @import { Location, Page } from "../live.js" */
/** @typedef {Message<"GetOverviewResponse">} Overview */
/** @typedef {Message<"ExplainRouteHintsResponse">} Hints */

/**
 * @param {Location} location
 * @returns {Page}
 */
export function overviewPage({ signal }) {
  const cluster = new Live(signal, 1_000, () => Promise.all([get("overview"), get("hints")]));
  const firewalls = new Live(signal, 5_000, () => get("firewall/status"));
  const payments = may("ConsoleService/GetPaymentSeries") ? paymentsCard(signal) : () => null;
  const current = { isCurrentWithoutQuorum: true };
  const view = () => [
    h("h1.hidden", { tabindex: -1 }, "Overview"),
    loaded(cluster, ([overview, hints]) => summary(overview, hints, firewalls.data?.front_nodes ?? []), current),
    h(
      "div.columns",
      {},
      card(
        "Cluster",
        null,
        loaded(cluster, ([overview]) => topology(overview), current),
      ),
      payments(),
    ),
  ];
  return { title: "Overview", view };
}

/**
 * @param {Overview} overview
 * @param {Hints} hints
 * @param {Message<"FirewallStatus">[]} firewalls
 */
function summary(overview, hints, firewalls) {
  const alarms = [...overview.alarms, ...firewalls.flatMap(firewallAlarms)];
  const { tone, title, text } = verdict(overview, hints, alarms);
  const healthy = overview.front_nodes.filter((node) => node.healthy);
  const held = overview.front_nodes.reduce((sum, node) => sum + BigInt(node.held_htlcs), 0n);
  const { spare_replicas: spare, critical_zones: zones, quorum } = overview;
  const hasZones = overview.replicas.every((replica) => replica.zone);
  const zoneNote = zones.length
    ? `Losing zone ${zones.join(" or ")} would stop payments.`
    : hasZones && "Any one zone can fail.";
  return h(
    "div.stack",
    {},
    h(`div.verdict.${tone}`, { role: "status" }, h("p.title", {}, title), h("p", {}, text)),
    h(
      "div.tiles",
      {},
      tile(
        "Largest payment now",
        wholeSat(quorum ? hints.receivable_msat : 0),
        quorum && `Through ${healthy.length} of ${plural(overview.front_nodes.length, "front node")}.`,
      ),
      tile(
        "If a front node fails",
        wholeSat(quorum ? hints.receivable_after_loss_msat : 0),
        "Without the largest one.",
      ),
      tile("Replicas that can still fail", spare, quorum ? zoneNote && foreign(zoneNote) : "The quorum is lost."),
      tile("Held HTLCs", count(held), "Waiting for more parts or a decision."),
    ),
    alarms.length > 0 && card("Alarms", null, h("ul.alarms", {}, alarms.map(alarm))),
  );
}

/**
 * @param {Overview} overview
 * @param {Hints} hints
 * @param {Message<"Alarm">[]} alarms
 */
function verdict(overview, hints, alarms) {
  /** @param {string} text */
  const stopped = (text) => ({ tone: "bad", title: "Not receiving payments", text });
  if (!overview.quorum) {
    return {
      tone: "bad",
      title: "This replica cannot receive payments",
      text: "It has no quorum. Unless the other replicas form a majority without it, no payment is decided.",
    };
  }
  if (!overview.front_nodes.length) return stopped("There is no front node yet. Add one with `muxcli front-node add`.");
  if (!overview.front_nodes.some((node) => node.healthy)) return stopped("No front node is both healthy and enabled.");
  const isKnown = overview.front_nodes.every((node) => !node.healthy || node.reachable_msat !== undefined);
  if (isKnown && hints.receivable_msat === "0")
    return stopped("No front node has inbound liquidity that payers can reach.");
  const tone = alarms.some((one) => one.critical) ? "bad" : alarms.length ? "warn" : "good";
  const text = alarms.length
    ? `${plural(alarms.length, "alarm")} ${alarms.length === 1 ? "needs" : "need"} your attention.`
    : "No alarm is active.";
  return { tone, title: "Receiving payments", text };
}

/**
 * @param {Message<"FirewallStatus">} status
 * @returns {Message<"Alarm">[]}
 */
function firewallAlarms(status) {
  const summary = `The firewall of ${status.front_node} is degraded.`;
  return status.warnings.map((remedy) => ({ name: "MuxFirewallDegraded", critical: false, summary, remedy }));
}

/** @param {Message<"Alarm">} alarm */
function alarm({ name, critical, summary, remedy }) {
  const withCode = remedy.split("`").map((text, at) => (at % 2 ? h("code", {}, text) : text));
  return h(
    "li",
    {},
    critical ? badge("bad", "Critical") : badge("warn", "Warning"),
    h("div", {}, h("p.strong", {}, foreign(summary)), h("p", {}, withCode), h("p.muted", {}, `Runbook: ${name}`)),
  );
}
