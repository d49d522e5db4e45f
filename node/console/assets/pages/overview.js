// The Overview page: whether the cluster can receive and send, how much, and what can still fail.

import { get, may, now } from "../api.js";
import { h } from "../dom.js";
import { duration, plural, size, time, wholeSat } from "../format.js";
import { Live } from "../live.js";
import { badge, card, foreign, loaded, tile } from "../parts.js";
import { paymentsCard } from "./chart.js";
import { timelineCard } from "./cluster-timeline.js";
import { runbookLink } from "./runbook.js";
import { heldHtlcs, topology } from "./topology.js";

/** @import { Message } from "../api.js" */
/** @import { Location, Page } from "../live.js" */
/** @typedef {Message<"GetOverviewResponse">} Overview */
/** @typedef {Message<"ExplainRouteHintsResponse">} Hints */

const UNKNOWN = {
  tone: "warn",
  title: "The cluster's state is unknown",
  text: "The console gets no current data. The figures below are the last that it knew.",
};

/** @type {Record<string, { tone: string, title: (activity: string) => string }>} By the state of a headline. */
const HEADLINES = {
  ok: { tone: "good", title: (activity) => `${activity} payments` },
  degraded: { tone: "warn", title: (activity) => `${activity} is degraded` },
  down: { tone: "bad", title: (activity) => `Not ${activity.toLowerCase()} payments` },
  off: { tone: "plain", title: (activity) => `${activity} is off` },
};

/**
 * @param {Location} location
 * @returns {Page}
 */
export function overviewPage({ signal }) {
  const cluster = new Live(signal, 1_000, () => Promise.all([get("overview").then(regrouped), get("hints")]));
  const timeline = may("InspectionService/GetClusterTimeline") ? timelineCard(signal) : () => null;
  const payments = may("ConsoleService/GetPaymentSeries") ? paymentsCard(signal) : () => null;
  const current = { isCurrentWithoutQuorum: true };
  const view = () => [
    h("h1.hidden", { tabindex: -1 }, "Overview"),
    loaded(cluster, ([overview, hints]) => summary(overview, hints, cluster.isStale), current),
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
    timeline(),
  ];
  return { title: "Overview", view };
}

/**
 * @param {Overview} overview
 * @param {Hints} hints
 * @param {boolean} isStale
 */
function summary(overview, hints, isStale) {
  const { alarms, unchecked } = overview;
  const verdicts = isStale
    ? [UNKNOWN]
    : [
        ...headline("Receiving", overview.receiving),
        ...headline("Sending", overview.sending),
        alarmVerdict(alarms, unchecked),
      ];
  const healthy = overview.front_nodes.filter((node) => node.healthy);
  const { spare_replicas: spare, critical_zones: zones, quorum } = overview;
  const hasZones = overview.replicas.every((replica) => replica.zone);
  const zoneNote = zones.length
    ? `Losing zone ${zones.join(" or ")} would stop payments.`
    : hasZones && "Any one zone can fail.";
  return h(
    "div.stack",
    {},
    h("div.verdicts", { role: "status" }, verdicts.map(banner)),
    h(
      "div.tiles",
      {},
      tile(
        "Largest payment now",
        receivable(overview, hints.receivable_msat),
        quorum && `Through ${healthy.length} of ${plural(overview.front_nodes.length, "front node")}.`,
      ),
      tile("If a front node fails", receivable(overview, hints.receivable_after_loss_msat), "Without the largest one."),
      tile("Replicas that can still fail", spare, quorum ? zoneNote && foreign(zoneNote) : "The quorum is lost."),
      heldTile(overview),
      backupTile(overview),
      diskTile(overview),
    ),
    alarms.length > 0 && card("Alarms", null, h("ul.alarms", {}, alarms.map(alarm))),
    unchecked.length > 0 && card("Not checked", null, h("ul.alarms", {}, unchecked.map(notChecked))),
  );
}

/** @param {{ tone: string, title: string, text: string }} verdict */
function banner({ tone, title, text }) {
  return h(`div.verdict.${tone}`, {}, h("p.title", {}, title), h("p", {}, foreign(text)));
}

/**
 * @param {string} activity
 * @param {Message<"Headline"> | null | undefined} given
 */
function headline(activity, given) {
  if (!given) return [];
  const known = HEADLINES[given.state];
  const title = known?.title(activity) ?? `${activity} was not checked`;
  return [{ tone: known?.tone ?? "warn", title, text: given.text }];
}

/**
 * @param {Message<"Alarm">[]} alarms
 * @param {Message<"Alarm">[]} unchecked
 */
function alarmVerdict(alarms, unchecked) {
  const text = `${plural(alarms.length, "alarm")} ${alarms.length === 1 ? "needs" : "need"} your attention.`;
  if (alarms.some((one) => one.critical)) return { tone: "bad", title: "Act now", text };
  if (alarms.length) return { tone: "warn", title: "Act today", text };
  if (unchecked.some((one) => !one.strict_only))
    return {
      tone: "warn",
      title: "Not fully checked",
      text: "Some checks could not be made, so an alarm may be missing.",
    };
  return { tone: "good", title: "Nothing to do", text: "No alarm is active." };
}

/** @param {Overview} overview */
function isLiquidityKnown({ front_nodes: nodes }) {
  return nodes.every((node) => !node.healthy || node.reachable_msat !== undefined);
}

/**
 * @param {Overview} overview
 * @param {string} msat Lacks the front nodes whose channels this replica cannot list.
 */
function receivable(overview, msat) {
  if (!overview.quorum) return wholeSat(0);
  return isLiquidityKnown(overview) ? wholeSat(msat) : "Unknown";
}

/** @param {Overview} overview */
function heldTile({ front_nodes: nodes, quorum }) {
  const note = quorum
    ? "Waiting for more parts or a decision."
    : "Only a proxy can count them until the quorum is back.";
  return tile("Held HTLCs", heldHtlcs(nodes, quorum), note);
}

/** @param {Overview} overview */
function backupTile({ last_backup_ms: ms }) {
  if (ms === undefined) return tile("Last backup", "Unknown", "The reachable replicas cannot tell.");
  if (ms === "0")
    return tile("Last backup", "None known", ["Take one with ", h("code", {}, "muxcli backup save"), "."]);
  return tile("Last backup", `${duration(Math.max(1_000, now() - Number(ms)))} ago`, `At ${time(ms)}.`);
}

/** @param {Overview} overview */
function diskTile({ replicas }) {
  const known = replicas.flatMap(({ id, disk_free_bytes: free }) =>
    free === undefined ? [] : { id, free: Number(free) },
  );
  const [least] = known.toSorted((one, other) => one.free - other.free);
  if (!least) return tile("Free disk", "Unknown", "No replica has reported it.");
  const missing = replicas.length - known.length;
  return tile("Free disk", size(least.free), [
    `Replica ${least.id} has the least.`,
    missing > 0 && ` Unknown for ${plural(missing, "replica")}.`,
  ]);
}

/** @param {Message<"Alarm">} one */
function alarm(one) {
  return finding(one, one.critical ? badge("bad", "Critical") : badge("warn", "Warning"));
}

/** @param {Message<"Alarm">} one */
function notChecked(one) {
  const { expected, areas = [] } = one;
  return finding(one, badge("plain", expected ? "Expected" : "Skipped"), areas);
}

/**
 * @param {Message<"Alarm">} finding
 * @param {ReturnType<typeof badge>} mark
 * @param {string[]} [areas]
 */
function finding({ name, summary, remedy = "", detail }, mark, areas = []) {
  const withCode = remedy.split("`").map((text, at) => (at % 2 ? h("code", {}, text) : text));
  const text = [
    h("p.strong", {}, foreign(summary)),
    h("p", {}, withCode),
    detail && h("p.muted", {}, "Detail: ", foreign(detail)),
    h("p.muted", {}, "Runbook: ", runbookLink(name), areas.length > 0 && `, concerns: ${areas.join(", ")}`),
  ];
  return h("li", {}, mark, h("div", {}, text));
}

/**
 * Moves the findings that need no action to `unchecked`. A replica of 0.10.0 lists them as warnings.
 * @param {Overview} overview
 * @returns {Overview}
 */
function regrouped(overview) {
  const { alarms, unchecked } = overview;
  return {
    ...overview,
    alarms: alarms.filter((one) => !one.strict_only),
    unchecked: [...alarms.filter((one) => one.strict_only), ...unchecked],
  };
}
