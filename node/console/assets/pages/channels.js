// The balance of each channel of the front nodes.

import { get } from "../api.js";
import { h } from "../dom.js";
import { channel, plural, wholeSat } from "../format.js";
import { Live } from "../live.js";
import { Excerpt, badge, card, empty, foreign, loaded, peerName } from "../parts.js";

/** @import { Message } from "../api.js" */

const CHANNELS_SHOWN = 6;

/**
 * Starts loading the channels, and returns the card's view.
 * @param {AbortSignal} signal
 */
export function channelsCard(signal) {
  const list = new Live(signal, 10_000, () => get("channels"));
  const excerpt = new Excerpt(CHANNELS_SHOWN);
  /** @param {Message<"ListChannelBalancesResponse">} response */
  const view = ({ front_nodes: nodes }) =>
    nodes.length
      ? h(
          "div.stack",
          {},
          nodes.map((node) => nodeChannels(node, excerpt)),
        )
      : empty("No channels yet");
  return () => card("Channels", null, loaded(list, view, { isCurrentWithoutQuorum: true }));
}

/**
 * @param {Message<"FrontNodeChannels">} node
 * @param {Excerpt} excerpt
 */
function nodeChannels({ front_node: name, error, channels }, excerpt) {
  /** @param {"local_msat" | "remote_msat"} side */
  const total = (side) => wholeSat(channels.reduce((sum, one) => sum + BigInt(one[side]), 0n));
  const summary = error
    ? h("p.bad-text", {}, foreign(`The channels are unknown: ${error}.`))
    : h(
        "p.muted",
        {},
        `${plural(channels.length, "channel")} with ${total("local_msat")} local and ${total("remote_msat")} remote`,
      );
  return h(
    "div.balances",
    { key: name },
    h("div.spread", {}, h("h3", {}, foreign(name)), summary),
    excerpt.view(channels, (shown) => h("ul.channels", {}, shown.map(balance)), name),
  );
}

/** @param {Message<"ChannelBalance">} one */
function balance(one) {
  /** @param {string} msat */
  const percent = (msat) => (100 * Number(msat)) / Math.max(1, Number(one.capacity_msat));
  const [local, remote] = [percent(one.local_msat), percent(one.remote_msat)];
  return h(
    "li",
    { key: one.chan_id },
    h(
      "p.spread",
      {},
      peerName(one.alias, one.peer),
      h(
        "span.actions",
        {},
        !one.active && badge("bad", "Inactive"),
        one.private && badge("plain", "Private"),
        h("span.muted", {}, channel(one.chan_id)),
      ),
    ),
    h(
      "svg.slots",
      { viewBox: "0 0 100 1", preserveAspectRatio: "none", "aria-hidden": "true" },
      h("rect.local", { width: local, height: 1 }),
      h("rect.pending", { x: local, width: percent(one.pending_msat), height: 1 }),
      h("rect.remote", { x: 100 - remote, width: remote, height: 1 }),
    ),
    h(
      "p.legend",
      {},
      h("span.key.local", {}, `${wholeSat(one.local_msat)} local`),
      one.pending_htlcs !== "0" &&
        h("span.key.pending", {}, `${wholeSat(one.pending_msat)} in ${plural(one.pending_htlcs, "HTLC")}`),
      h("span.key.remote", {}, `${wholeSat(one.remote_msat)} remote`),
    ),
  );
}
