// A picture of the zones, replicas, proxies and front nodes, and of the links between them.

import { h } from "../dom.js";
import { count } from "../format.js";

/** @import { Message } from "../api.js" */
/** @typedef {Message<"ReplicaOverview">} Replica */
/** @typedef {Message<"FrontNodeOverview">} FrontNode */

export const LINK_EXPLANATION =
  "A link is the connection over which one replica handles a front node's incoming payments. LND calls it the interceptor stream.";

const BOX_HEIGHT = 50;
const PROXY_HEIGHT = 24;
const COLUMN_MIN = 100;
const [REPLICA_Y, PROXY_Y, NODE_Y] = [30, 166, 204];
const HEIGHT = NODE_Y + BOX_HEIGHT + 2;

/** @param {Message<"GetOverviewResponse">} overview */
export function topology(overview) {
  const replicas = overview.replicas.toSorted((one, other) => one.zone.localeCompare(other.zone));
  const nodes = overview.front_nodes;
  const fitted = innerWidth < 600 ? innerWidth - 60 : 520;
  const width = Math.max(fitted, COLUMN_MIN * Math.max(replicas.length, nodes.length));
  const [replicaColumn, nodeColumn] = [width / replicas.length, width / nodes.length];
  /** @param {string} id */
  const replicaX = (id) => (replicas.findIndex((replica) => replica.id === id) + 0.5) * replicaColumn;
  const zones = [...new Set(replicas.map((replica) => replica.zone))].filter(Boolean).map((zone) => {
    const x = replicas.findIndex((replica) => replica.zone === zone) * replicaColumn + 3;
    const size = replicas.filter((replica) => replica.zone === zone).length * replicaColumn - 6;
    const frame = h("rect", { x, y: 1, width: size, height: REPLICA_Y + BOX_HEIGHT + 8, rx: 10 });
    return h("g.zone", {}, frame, h("text", { x: x + size / 2, y: 20 }, clipped(zone, size)));
  });
  const links = nodes.map((node, at) => {
    const [x, top] = [(at + 0.5) * nodeColumn, REPLICA_Y + BOX_HEIGHT];
    const end = node.has_proxy ? PROXY_Y : NODE_Y;
    /** @type {(id: string, kind: string) => import("../dom.js").View} */
    const link = (id, kind) =>
      h(`path.link.${kind}`, { d: `M${replicaX(id)} ${top}C${replicaX(id)} 130 ${x} 116 ${x} ${end}V${NODE_Y}` });
    return [node.standbys.map((id) => link(id, "standby")), node.link_owner !== "0" && link(node.link_owner, "owner")];
  });
  const picture = h(
    "svg.topology",
    {
      viewBox: `0 0 ${width} ${HEIGHT}`,
      width: width > fitted ? width : "100%",
      role: "img",
      "aria-label": description(replicas, nodes, overview.quorum),
    },
    zones,
    links,
    replicas.map((replica) =>
      box(replicaX(replica.id), REPLICA_Y, replicaColumn, `Replica ${replica.id}`, replicaState(replica)),
    ),
    nodes.map((node, at) => {
      const x = (at + 0.5) * nodeColumn;
      const isDown = node.outage === "proxy";
      const proxy = h(
        isDown && !node.in_maintenance ? "g.proxy.bad" : "g.proxy",
        {},
        h("rect", { x: x - 42, y: PROXY_Y, width: 84, height: PROXY_HEIGHT, rx: 12 }),
        h("text", { x, y: PROXY_Y + 16 }, isDown ? "proxy down" : "proxy"),
      );
      const { tone, text } = nodeState(node, overview.quorum);
      return [
        node.has_proxy && proxy,
        box(x, NODE_Y, nodeColumn, node.alias, { tone, text: [text, node.zone].filter(Boolean).join(" · ") }),
      ];
    }),
  );
  const legend = h(
    "p.legend",
    {},
    h("span.key.owner", {}, "Link"),
    h("span.key.standby", {}, "Ready to take the link over"),
    h("span", {}, LINK_EXPLANATION),
  );
  return [h("div.scroll", { role: "group", "aria-label": "Picture of the cluster", tabindex: 0 }, picture), legend];
}

/**
 * @param {Replica} replica
 * @returns {{ tone: import("../parts.js").Tone, text: string }}
 */
export function replicaState(replica) {
  if (!replica.reachable) return { tone: "bad", text: "Unreachable" };
  if (!replica.ready) return { tone: "warn", text: "Not ready" };
  return replica.leader
    ? { tone: "info", text: "Leader" }
    : { tone: "plain", text: replica.voter ? "Follower" : "Learner" };
}

/**
 * @param {FrontNode} node
 * @param {boolean} hasQuorum
 * @returns {{ tone: import("../parts.js").Tone, text: string }}
 */
export function nodeState(node, hasQuorum) {
  if (node.link_owner === "0") {
    if (node.in_maintenance) return { tone: "plain", text: "Maintenance" };
    // Nothing is known of a node whose proxy is down.
    if (node.outage === "proxy") return { tone: "warn", text: "Unknown" };
    return { tone: "bad", text: node.outage === "node" ? "Node down" : "No link" };
  }
  if (node.disabled) return { tone: "plain", text: "Disabled" };
  // A node's health comes from the replicated state, but its link is observed directly.
  if (!hasQuorum) return { tone: "plain", text: "Connected" };
  return node.healthy ? { tone: "good", text: "Healthy" } : { tone: "warn", text: "Unhealthy" };
}

/**
 * Counts the HTLCs that wait at some front nodes. Without a quorum, the replicated state lacks the new ones.
 * @param {FrontNode[]} nodes
 * @param {boolean} hasQuorum
 */
export function heldHtlcs(nodes, hasQuorum) {
  // Without a link, the cluster does not learn of a node's HTLCs either.
  const counts = nodes.map((node) => (hasQuorum && node.link_owner !== "0" ? node.held_htlcs : node.proxy_htlcs));
  const sum = counts.reduce((sum, htlcs) => sum + BigInt(htlcs ?? 0), 0n);
  if (counts.every((htlcs) => htlcs !== undefined)) return count(sum);
  return sum > 0n ? `At least ${count(sum)}` : "Unknown";
}

/**
 * @param {number} x The centre.
 * @param {number} y
 * @param {number} column The available width.
 * @param {string} name
 * @param {{ tone: string, text: string }} state
 */
function box(x, y, column, name, { tone, text }) {
  const width = Math.min(column - 16, 150);
  return h(
    `g.box.${tone}`,
    {},
    h("title", {}, `${name}: ${text}`),
    h("rect", { x: x - width / 2, y, width, height: BOX_HEIGHT, rx: 8 }),
    h("text.name", { x, y: y + 21 }, clipped(name, width)),
    h("text", { x, y: y + 39 }, clipped(text, width * 1.15)),
  );
}

/**
 * @param {string} text
 * @param {number} width
 */
function clipped(text, width) {
  const [signs, fitting] = [[...text], Math.floor(width / 7.5)];
  return signs.length > fitting ? `${signs.slice(0, fitting - 1).join("")}…` : text;
}

/**
 * @param {Replica[]} replicas
 * @param {FrontNode[]} nodes
 * @param {boolean} hasQuorum
 */
function description(replicas, nodes, hasQuorum) {
  const ofReplicas = replicas.map(
    (one) => `Replica ${one.id}${one.zone && ` in ${one.zone}`}: ${replicaState(one).text}.`,
  );
  const ofNodes = nodes.map((one) => {
    const link =
      one.link_owner === "0" ? "" : `, linked to replica ${one.link_owner}${one.has_proxy ? " through a proxy" : ""}`;
    const proxy = one.outage === "proxy" ? ", proxy down" : "";
    return `${one.alias}: ${nodeState(one, hasQuorum).text}${link}${proxy}.`;
  });
  return [...ofReplicas, ...ofNodes].join(" ");
}
