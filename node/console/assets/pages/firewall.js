// The Firewall page of one front node: its counts, who occupies its channels' slots, its peers and its history.

import { get, may, post } from "../api.js";
import { openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { channel, count, duration, plural, sat, time } from "../format.js";
import { Live } from "../live.js";
import { badge, button, card, empty, foreign, loaded, notify, peerName, select, table, tile } from "../parts.js";
import { PeerTable } from "./firewall-peers.js";

/** @import { Message } from "../api.js" */
/** @import { Location, Page } from "../live.js" */
/** @typedef {Message<"FirewallStatus">} Status */

const HISTORY_PAGE = 10;

/** The number of colours for outgoing peers. */
const HOLDER_COLOURS = 3;

/** The proxies count without the cluster. */
const CURRENT = { isCurrentWithoutQuorum: true };

/**
 * @param {Location} location
 * @returns {Page}
 */
export function firewallPage({ query, signal }) {
  const statuses = new Live(signal, 2_000, () => get("firewall/status"));
  /** @type {{ name: string, view: (isEnforced: boolean) => import("../dom.js").Child } | undefined} */
  let node;
  const view = () => {
    const all = statuses.data?.front_nodes ?? [];
    const wanted = node?.name ?? query.get("node");
    const status = all.find((one) => one.front_node === wanted) ?? all.find((one) => !one.error) ?? all[0];
    if (status && !status.error) node ??= { name: status.front_node, view: details(status.front_node, signal) };
    /** @param {string} name */
    const choose = (name) => (location.hash = `#/firewall?${new URLSearchParams({ node: name })}`);
    const mode =
      status && !status.error && (status.enforcing ? badge("good", "Enforcing") : badge("info", "Observing"));
    const actions = [
      all.length > 1 &&
        select(
          { id: "front-node", "aria-label": "Front node" },
          all.map((one) => [one.front_node, one.front_node]),
          status?.front_node ?? "",
          choose,
        ),
      mode &&
        may("FirewallService/UpdateFirewallRules") &&
        button(status.enforcing ? "Only observe" : "Enforce", () => confirmMode(!status.enforcing)),
    ];
    return [
      h("div.page-head", {}, h("h1", { tabindex: -1 }, "Firewall ", mode), h("div.actions", {}, actions)),
      loaded(statuses, () => (status ? summary(status) : h("div.card", {}, empty("No front nodes yet"))), CURRENT),
      status && !status.error && node?.view(status.enforcing),
    ];
  };
  return { title: "Firewall", view };
}

/** @param {boolean} enforce */
function confirmMode(enforce) {
  const effect = enforce
    ? "Every front node's proxy starts to reject or queue the forwards that exceed a limit or the reserve. Payments to your invoices are never rejected."
    : "Every front node's proxy lets all forwards pass, and only counts those that it would have rejected. Forwards can then jam your channels.";
  const [title, action] = enforce ? ["Enforce the rules?", "Enforce"] : ["Stop enforcing the rules?", "Only observe"];
  openDialog({ title, content: () => h("p", {}, effect), action, isDangerous: !enforce }, async () => {
    const { warnings } = await post("firewall/rules", { set: { settings: { enforce } } }, { idempotent: true });
    warnings.forEach((warning) => notify(warning, "warn"));
    notify(enforce ? "The firewall enforces its rules." : "The firewall only observes.");
  });
}

/** @param {Status} status */
function summary({ error, warnings, forwards, receiving, enforcing }) {
  if (error) return h("div.card", {}, empty("This front node's firewall is not available", foreign(`${error}.`)));
  const [hour, day] = [forwards?.last_hour, forwards?.last_day];
  /** @type {(label: string, name: keyof Message<"HtlcCounts">) => import("../dom.js").View} */
  const counted = (label, name) =>
    tile(label, count(hour?.[name] ?? 0), `In the last hour; ${count(day?.[name] ?? 0)} in the last day.`);
  return h(
    "div.stack",
    {},
    !enforcing &&
      h("p.verdict.info", {}, "The firewall only observes. Every forward passes, whatever the limits below say."),
    warnings.map((warning) => h("p.verdict.warn", {}, foreign(warning))),
    h(
      "div.tiles",
      {},
      tile(
        "Pending forwards",
        count(forwards?.pending ?? 0),
        `${count(forwards?.queued ?? 0)} queued; ${plural(receiving?.pending ?? 0, "HTLC")} for your invoices.`,
      ),
      counted("Settled", "settled"),
      counted("Failed", "failed"),
      enforcing ? counted("Rejected", "rejected") : counted("Would be rejected", "would_reject"),
    ),
  );
}

/**
 * Starts loading one front node's channels, peers and history, and returns their view.
 * @param {string} name
 * @param {AbortSignal} signal
 */
function details(name, signal) {
  const slots = new Live(signal, 1_000, () => get("firewall/slots", { front_node: name }));
  const peers = new PeerTable(name, signal);
  /** The start of each page of the history that was opened. @type {string[]} */
  const cursors = [];
  const history = new Live(signal, 2_000, () =>
    get("firewall/forwards", { front_node: name, before_ns: cursors.at(-1) ?? "0", limit: HISTORY_PAGE + 1 }),
  );
  /** @param {string} [cursor] */
  const turn = (cursor) => {
    if (cursor) cursors.push(cursor);
    else cursors.pop();
    history.refresh();
  };
  /** @param {Message<"ListForwardsResponse">} page */
  const historyPage = ({ forwards }) => [
    forwards.length
      ? table(
          "Resolved forwards",
          ["Time", "Result", "From", "To", "Amount#", "Held for#"],
          forwards.slice(0, HISTORY_PAGE).map(forwardRow),
        )
      : empty("No forwards yet", "Forwards appear here when they are resolved."),
    h(
      "div.pager",
      {},
      cursors.length > 0 && button("Newer", () => turn(), { key: "newer" }),
      forwards.length > HISTORY_PAGE &&
        button("Older", () => turn(forwards[HISTORY_PAGE - 1]?.resolved_at_ns), { key: "older" }),
    ),
  ];
  /** @param {boolean} isEnforced */
  return (isEnforced) =>
    h(
      "div.stack",
      { key: name },
      card(
        "HTLC slots",
        null,
        loaded(slots, (list) => slotPicture(list, isEnforced), CURRENT),
      ),
      peers.view(isEnforced),
      card("History", null, loaded(history, historyPage, CURRENT)),
    );
}

/**
 * @param {Message<"ListChannelSlotsResponse">} list
 * @param {boolean} isEnforced
 */
function slotPicture({ channels, total }, isEnforced) {
  if (!channels.length) return empty("No open channels");
  return [
    h("ul.channels", {}, channels.map(channelSlots)),
    h(
      "p.muted",
      {},
      `The fullest ${channels.length} of ${plural(total, "incoming channel")}. The slots to the right of the mark `,
      isEnforced
        ? "are reserved for receiving."
        : "would be reserved for receiving if the firewall enforced its rules.",
    ),
  ];
}

/** @param {Message<"ChannelSlots">} slots */
function channelSlots({ chan_id: id, peer, alias, slots, forward_slots: limit, receiving, queued, forwards }) {
  const others = forwards.slice(HOLDER_COLOURS).reduce((sum, holder) => sum + holder.htlcs, 0);
  const shares = [
    ...forwards
      .slice(0, HOLDER_COLOURS)
      .map((one, at) => ({ kind: `holder-${at}`, htlcs: one.htlcs, label: ["to ", peerName(one.alias, one.peer)] })),
    { kind: "others", htlcs: others, label: ["to other peers"] },
    { kind: "queued", htlcs: queued, label: ["queued"] },
    { kind: "receiving", htlcs: receiving, label: ["for your invoices"] },
  ].filter((share) => share.htlcs > 0);
  let used = 0;
  const bars = shares.map(({ kind, htlcs }) =>
    h(`rect.${kind}`, { x: (used += htlcs) - htlcs, width: htlcs, height: 1 }),
  );
  return h(
    "li",
    { key: id },
    h(
      "p.spread",
      {},
      h("span", {}, peerName(alias, peer), h("span.muted.wide", {}, ` · ${channel(id)}`)),
      h(used >= slots ? "strong.bad-text" : "span.muted", {}, `${used} of ${slots}`),
    ),
    h(
      "svg.slots",
      { viewBox: `0 0 ${slots} 1`, preserveAspectRatio: "none", "aria-hidden": "true" },
      bars,
      h("path", { d: `M${limit} 0v1` }),
    ),
    h(
      "p.legend",
      {},
      shares.map(({ kind, htlcs, label }) => h(`span.key.${kind}`, {}, h("span", {}, `${htlcs} `, label))),
    ),
  );
}

/** @param {Message<"Forward">} forward */
function forwardRow(forward) {
  return h(
    "tr",
    { key: forward.resolved_at_ns },
    h("td.muted", {}, time(BigInt(forward.resolved_at_ns) / 1_000_000n)),
    h(
      "td",
      {},
      forward.settled ? badge("good", "Settled") : badge("plain", forward.failed_locally ? "Failed by LND" : "Failed"),
    ),
    h("td", {}, peerName(forward.incoming_alias, forward.incoming_peer)),
    h("td", {}, peerName(forward.outgoing_alias, forward.outgoing_peer)),
    h("td.number", {}, sat(forward.outgoing_amount_msat)),
    h("td.number", {}, duration(Number(forward.hold_ns) / 1e6)),
  );
}
