// The Replicas page.

import { get, may, post } from "../api.js";
import { openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { plural, size } from "../format.js";
import { Live } from "../live.js";
import { badge, button, foreign, hiddenHeader, loaded, notify, table } from "../parts.js";
import { LINK_EXPLANATION, replicaState } from "./topology.js";

/** @import { Message } from "../api.js" */
/** @import { Location, Page } from "../live.js" */
/** @typedef {Message<"GetOverviewResponse">} Overview */

/**
 * @param {Location} location
 * @returns {Page}
 */
export function replicasPage({ signal }) {
  const cluster = new Live(signal, 1_000, () => get("overview"));
  const view = () => [
    h("h1", { tabindex: -1 }, "Replicas"),
    h(
      "div.card",
      {},
      loaded(cluster, (overview) => replicaTable(overview, () => cluster.refresh()), { isCurrentWithoutQuorum: true }),
      h("p.legend", {}, LINK_EXPLANATION),
    ),
  ];
  return { title: "Replicas", view };
}

/**
 * @param {Overview} overview
 * @param {() => unknown} refresh
 */
function replicaTable(overview, refresh) {
  const rows = overview.replicas.map((replica) => {
    const { tone, text } = replicaState(replica);
    const links = overview.front_nodes
      .filter((node) => node.link_owner === replica.id)
      .map((node) => node.alias)
      .join(", ");
    const drain = () => confirmDrain(replica, links, overview, refresh);
    return h(
      "tr",
      { key: replica.id },
      h("td", {}, replica.id),
      h("td", {}, badge(tone, text)),
      h("td.wrap", {}, foreign(links || "–")),
      h(
        "td.wide",
        {},
        replica.disk_free_bytes === undefined ? "–" : size(replica.disk_free_bytes),
        replica.disk_size_bytes && h("span.muted", {}, ` of ${size(replica.disk_size_bytes)}`),
      ),
      h("td.wide", {}, foreign(replica.zone || "–")),
      h("td.wide", {}, foreign(replica.version)),
      h(
        "td.number",
        {},
        replica.reachable &&
          may("ConsoleService/DrainReplica") &&
          button("Drain", drain, { "aria-label": `Drain replica ${replica.id}` }),
      ),
    );
  });
  const wide = ["Free disk", "Zone", "Version"].map((name) => h("th.wide", { scope: "col" }, name));
  return table("Replicas", ["Id", "Role", "Links", ...wide, hiddenHeader("Actions")], rows);
}

/**
 * @param {Message<"ReplicaOverview">} replica
 * @param {string} links
 * @param {Overview} overview
 * @param {() => unknown} refresh
 */
function confirmDrain(replica, links, overview, refresh) {
  const duties = [replica.leader && "the leadership", links && `the links of ${links}`].filter(Boolean).join(" and ");
  const spare = overview.spare_replicas - Number(replica.voter && replica.ready);
  const content = () => [
    h(
      "p",
      {},
      duties
        ? `The replica hands ${duties} to the others, and then exits.`
        : "The replica holds no link, and exits at once.",
    ),
    h("p", {}, "Kubernetes starts it again. Elsewhere, it stays down until you or its supervisor start it."),
    spare < 0
      ? h("p.bad-text", {}, "The cluster would lose its quorum, so it will refuse the drain.")
      : h(
          "p",
          {},
          spare
            ? `While it is down, ${plural(spare, "more replica")} can fail.`
            : "While it is down, the failure of another replica stops payments.",
        ),
  ];
  openDialog({ title: `Drain replica ${replica.id}?`, content, action: "Drain", isDangerous: true }, async () => {
    const drained = await post("replica/drain", { replica_id: replica.id });
    [...drained.not_done, ...drained.warnings].forEach((warning) => notify(warning, "warn"));
    notify(`Replica ${replica.id} is drained and is shutting down.`);
    refresh();
  });
}
