// The timeline of elections, link moves and outages.

import { get } from "../api.js";
import { h } from "../dom.js";
import { time } from "../format.js";
import { Live } from "../live.js";
import { Excerpt, card, foreign, loaded } from "../parts.js";

/** @import { Message } from "../api.js" */

const EVENTS_SHOWN = 8;

/** @type {Record<string, import("../parts.js").Tone>} */
const TONES = {
  election: "info",
  link_up: "good",
  link_down: "bad",
  replica_up: "good",
  replica_down: "warn",
  quorum_regained: "good",
  quorum_lost: "bad",
};

/**
 * Starts loading the timeline, and returns the card's view.
 * @param {AbortSignal} signal
 */
export function timelineCard(signal) {
  const timeline = new Live(signal, 2_000, () => get("timeline"));
  const excerpt = new Excerpt(EVENTS_SHOWN);
  /** @param {Message<"ClusterTimeline">} response */
  const view = ({ events, since_ms: since, missing_replicas: missing }) => [
    excerpt.view(events, (shown) => h("ol.timeline", {}, shown.map(entry))),
    h(
      "p.muted",
      {},
      since !== "0" && `The replicas remember nothing before ${time(since)}.`,
      missing.length > 0 && ` Events that only replica ${missing.join(" or ")} saw are missing.`,
    ),
  ];
  return () => card("Timeline", null, loaded(timeline, view, { isCurrentWithoutQuorum: true }));
}

/** @param {Message<"ClusterEvent">} event */
function entry({ time_ms: ms, kind, summary }) {
  return h(
    `li.${TONES[kind] ?? "plain"}`,
    {},
    h("span.muted", {}, time(ms)),
    h("div", {}, h("p", {}, foreign(summary))),
  );
}
