// The Front nodes page, which also lists the channels and the unresolved HTLCs.

import { get, may, post, session } from "../api.js";
import { openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { channel, count, plural, sat, short, wholeSat } from "../format.js";
import { Live } from "../live.js";
import { badge, button, card, empty, factList, foreign, loaded, table } from "../parts.js";
import { channelsCard } from "./channels.js";
import { htlcBadge } from "./invoice.js";
import { invoiceLink } from "./invoices.js";
import { heldHtlcs, nodeState } from "./topology.js";

/** @import { Message } from "../api.js" */
/** @import { Location, Page } from "../live.js" */
/** @typedef {Message<"GetOverviewResponse">} Overview */
/** @typedef {Message<"FrontNodeOverview">} FrontNode */

const HTLCS_SHOWN = 50;

/**
 * @param {Location} location
 * @returns {Page}
 */
export function frontNodesPage({ signal }) {
  const cluster = new Live(signal, 1_000, () => get("overview"));
  const htlcs = new Live(signal, 2_000, () => get("htlcs", { only_unresolved: true, limit: HTLCS_SHOWN + 1 }));
  const channels = may("InspectionService/ListChannelBalances") ? channelsCard(signal) : () => null;
  const refresh = () => cluster.refresh();
  const view = () => [
    h("h1", { tabindex: -1 }, "Front nodes"),
    loaded(cluster, (overview) =>
      overview.front_nodes.length
        ? h(
            "div.grid",
            {},
            overview.front_nodes.map((node) => nodeCard(node, overview, refresh)),
          )
        : h(
            "div.card",
            {},
            empty("No front nodes yet", ["Add one with ", h("code", {}, "muxcli front-node join"), "."]),
          ),
    ),
    channels(),
    card(
      "Unresolved HTLCs",
      null,
      loaded(htlcs, (list) => htlcTable(list.htlcs, cluster.data?.front_nodes ?? [])),
    ),
  ];
  return { title: "Front nodes", view };
}

/**
 * @param {FrontNode} node
 * @param {Overview} overview
 * @param {() => unknown} refresh
 */
function nodeCard(node, overview, refresh) {
  const { tone, text } = nodeState(node, overview.quorum);
  const most = Math.max(1, ...overview.front_nodes.map((one) => Number(one.reachable_msat ?? 0)));
  const link =
    node.link_owner === "0" ? "None" : `Replica ${node.link_owner}${node.has_proxy ? ", through a proxy" : ""}`;
  const facts = {
    "Held HTLCs": heldHtlcs([node], overview.quorum),
    Software: { lnd: "LND", cln: "Core Lightning" }[node.kind] ?? "",
    Link: link,
    Firewall: { enforces: "Enforcing", observes: "Only observing", absent: "None", unreachable: "Unreachable" }[
      node.firewall
    ],
    Block: count(node.block_height),
    Zone: node.zone && foreign(node.zone),
    Key: short(node.pub_key),
  };
  const verb = node.disabled ? "Enable" : "Disable";
  return h(
    "section.card.stack",
    { key: node.pub_key },
    h(
      "div.card-head",
      {},
      h("h2", {}, foreign(node.alias), " ", badge(tone, text)),
      may("ClusterService/SetFrontNodeMode") &&
        button(verb, () => confirmMode(node, overview, refresh), { "aria-label": `${verb} ${node.alias}` }),
    ),
    node.problem && h("p.bad-text", {}, foreign(`Problem: ${node.problem}.`)),
    h(
      "div",
      {},
      h("p.label", {}, "Inbound liquidity that payers can reach"),
      h("p.value", {}, node.reachable_msat === undefined ? "Unknown" : wholeSat(node.reachable_msat)),
      h("progress", {
        max: most,
        value: Number(node.reachable_msat ?? 0),
        "aria-label": "Compared with the largest front node",
      }),
    ),
    factList(facts),
  );
}

/**
 * @param {FrontNode} node
 * @param {Overview} overview
 * @param {() => unknown} refresh
 */
function confirmMode(node, overview, refresh) {
  const others = overview.front_nodes.filter((other) => other.healthy && other !== node).length;
  const remaining = others
    ? h("p", {}, `${plural(others, "healthy front node")} will remain for new invoices.`)
    : h("p.bad-text", {}, "No other front node is healthy, so new invoices may not be payable.");
  const content = () =>
    node.disabled
      ? h("p", {}, "New invoices can have a route hint for it again, as long as it is healthy.")
      : [
          h(
            "p",
            {},
            "New invoices get no route hint for it. Its link stays up, so existing invoices and held HTLCs are not affected.",
          ),
          remaining,
        ];
  const verb = node.disabled ? "Enable" : "Disable";
  openDialog({ title: `${verb} ${node.alias}?`, content, action: verb, isDangerous: !node.disabled }, async () => {
    const mode = node.disabled ? "FRONT_NODE_MODE_ACTIVE" : "FRONT_NODE_MODE_DISABLED";
    await post("front-node/mode", { pub_key: node.pub_key, mode }, { idempotent: true });
    await refresh();
  });
}

/**
 * @param {Message<"HtlcInfo">[]} htlcs
 * @param {FrontNode[]} nodes
 */
function htlcTable(htlcs, nodes) {
  if (!htlcs.length && !session.current?.quorum)
    return empty(
      "This replica has no record of an unresolved HTLC",
      "Those that arrive without a quorum wait at the front nodes.",
    );
  if (!htlcs.length) return empty("No HTLC is held or waiting for its resolution");
  const rows = htlcs
    .slice(0, HTLCS_SHOWN)
    .map((htlc) =>
      h(
        "tr",
        { key: `${htlc.front_node} ${htlc.chan_id} ${htlc.htlc_id}` },
        h("td", {}, invoiceLink(htlc.hash)),
        h("td", {}, htlcBadge(htlc)),
        h("td.number", {}, sat(htlc.outgoing_amount_msat)),
        h("td", {}, foreign(nodes.find((node) => node.pub_key === htlc.front_node)?.alias ?? short(htlc.front_node))),
        h("td.mono", {}, channel(htlc.chan_id)),
        h("td.number", {}, count(htlc.incoming_expiry)),
      ),
    );
  return [
    table("Unresolved HTLCs", ["Invoice", "State", "Amount#", "Front node", "Channel", "Expiry block#"], rows),
    htlcs.length > HTLCS_SHOWN &&
      h("p.muted", {}, "There are more. ", h("code", {}, "muxcli htlc list --unresolved"), " lists them."),
  ];
}
