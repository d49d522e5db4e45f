// The charts of payments and satoshis over time.

import { get, now } from "../api.js";
import { h } from "../dom.js";
import { compact, count, plural, sat, time } from "../format.js";
import { Live } from "../live.js";
import { card, empty, loaded, select } from "../parts.js";

/** @import { Message } from "../api.js" */

const MINUTE = 60;
const HOUR = 3_600;

/** The selectable periods, each with the length in seconds and the number of its intervals. */
const PERIODS = new Map([
  ["15 minutes", { seconds: 15, intervals: 60 }],
  ["Hour", { seconds: MINUTE, intervals: 60 }],
  ["Day", { seconds: 30 * MINUTE, intervals: 48 }],
  ["Week", { seconds: 3 * HOUR, intervals: 56 }],
  ["30 days", { seconds: 12 * HOUR, intervals: 60 }],
]);

const PERIOD_KEY = "mux-period";

/**
 * Starts loading the series, and returns the card's view.
 * @param {AbortSignal} signal
 */
export function paymentsCard(signal) {
  const chosen = () => localStorage.getItem(PERIOD_KEY) ?? "15 minutes";
  const series = new Live(signal, 2_000, async () => {
    const { seconds, intervals } = PERIODS.get(chosen()) ?? { seconds: MINUTE, intervals: 60 };
    const lengthMs = seconds * 1_000;
    const fromMs = (Math.floor(now() / lengthMs) + 1 - intervals) * lengthMs;
    return {
      fromMs,
      lengthMs,
      ...(await get("payments/series", { from_ms: String(fromMs), interval_secs: seconds, intervals })),
    };
  });
  /** @type {[string, string][]} */
  const options = [...PERIODS.keys()].map((name) => [name, `Last ${name.toLowerCase()}`]);
  /** @param {string} name */
  const choose = (name) => {
    localStorage.setItem(PERIOD_KEY, name);
    series.refresh();
  };
  return () =>
    card("Incoming payments", select({ "aria-label": "Period" }, options, chosen(), choose), loaded(series, charts));
}

/** @param {Message<"GetPaymentSeriesResponse"> & { fromMs: number, lengthMs: number }} series */
function charts({ intervals, complete, fromMs, lengthMs }) {
  /** @param {keyof Message<"PaymentInterval">} name */
  const total = (name) => intervals.reduce((sum, interval) => sum + BigInt(interval[name]), 0n);
  if (complete && total("payments") + total("failed_sets") === 0n) {
    return empty("No payments in this period", "Choose a longer period, or create an invoice and pay it.");
  }
  const tips = intervals.map(
    (one, at) => `${time(fromMs + at * lengthMs)}: ${plural(one.payments, "payment")}, ${sat(one.received_msat)}`,
  );
  const failed = total("failed_sets") > 0n && h("span.muted", {}, ` · ${count(total("failed_sets"))} failed back`);
  return [
    bars(
      [h("strong", {}, plural(total("payments"), "payment")), failed],
      intervals.map((one) => Number(one.payments)),
      tips,
    ),
    bars(
      [h("strong", {}, sat(total("received_msat"))), " received"],
      intervals.map((one) => Number(one.received_msat) / 1_000),
      tips,
    ),
    h(
      "p.axis",
      {},
      h("span", {}, time(fromMs)),
      h("span", { role: "status" }, !complete && "Still counting…"),
      h("span", {}, "now"),
    ),
  ];
}

/**
 * @param {import("../dom.js").Child} caption
 * @param {number[]} values
 * @param {string[]} tips
 */
function bars(caption, values, tips) {
  const peak = Math.max(...values);
  const all = values.map((value, at) => {
    const height = value && Math.max((value / peak) * 100, 2);
    return h("rect", { x: at + 0.12, width: 0.76, y: 100 - height, height }, h("title", {}, tips[at]));
  });
  return h(
    "figure.chart",
    {},
    h("figcaption", {}, h("span", {}, caption), h("span.muted", {}, `highest bar: ${compact(peak)}`)),
    h("svg", { viewBox: `0 0 ${values.length} 100`, preserveAspectRatio: "none", "aria-hidden": "true" }, all),
  );
}
