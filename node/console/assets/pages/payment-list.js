// The list of outgoing payments.

import { get } from "../api.js";
import { h } from "../dom.js";
import { hex, sat, short, time } from "../format.js";
import { Live } from "../live.js";
import { amount, badge, card, empty, foreign, loaded, ownedTable, searchExtent, select } from "../parts.js";
import { runbookLink } from "./runbook.js";
import { searchBox } from "./search.js";

/** @import { Message } from "../api.js" */
/** @import { Location } from "../live.js" */
/** @typedef {Message<"OutgoingPayment">} Payment */

const PAGE_SIZE = 25;

/** @type {Record<Payment["state"], [import("../parts.js").Tone, string]>} */
const STATES = {
  OUTGOING_PAYMENT_STATE_UNSPECIFIED: ["plain", "All states"],
  OUTGOING_PAYMENT_STATE_IN_FLIGHT: ["info", "In flight"],
  OUTGOING_PAYMENT_STATE_SUCCEEDED: ["good", "Paid"],
  OUTGOING_PAYMENT_STATE_FAILED: ["plain", "Failed"],
};

export const DOUBT_REMEDY = [
  "A payment in doubt stays in flight until its front node reports the outcome. Reconnect that node. If it is lost for good, ask the receiver, and record the outcome with ",
  h("code", {}, "muxcli payment resolve"),
  ". Runbook: ",
  runbookLink("MuxPaymentInDoubt"),
  ".",
];

/** @param {Payment} payment */
export function paymentBadge({ doubt, state }) {
  return doubt ? badge("bad", "In doubt") : badge(...(STATES[state] ?? ["plain", String(state)]));
}

/**
 * @param {string} hash In Base64.
 * @param {string} [index] Selects one of several payments of the hash. The default is the latest.
 */
export function paymentLink(hash, index) {
  return h("a.mono", { href: `#/payments/${hex(hash)}${index ? `?number=${index}` : ""}` }, short(hash));
}

/**
 * Returns the view of the list, which the location's query filters and pages.
 * @param {Location} location
 */
export function paymentList({ query, signal }) {
  const state = /** @type {Payment["state"][]} */ (Object.keys(STATES))
    .slice(1)
    .find((one) => one === query.get("state"));
  const start = query.get("older") ?? "0";
  /** @param {Record<string, string>} cursor */
  const link = (cursor) => `#/payments?${new URLSearchParams({ ...(state && { state }), ...cursor })}`;
  const list = new Live(signal, 2_000, () => get("sending/payments", { before_index: start, limit: PAGE_SIZE, state }));
  /** @param {Message<"ListOutgoingPaymentsResponse">} page */
  const rows = ({ payments, next_before_index: next, reached_ms: reached }) => {
    if (!payments.length && start === "0" && !state)
      return empty("No payments yet", "Payments appear here as your applications send them.");
    return [
      payments.length ? paymentTable(payments) : empty("No payments match"),
      h(
        "nav.pager",
        { "aria-label": "Pages of payments" },
        state && next !== "0" && h("span.muted", {}, searchExtent(reached)),
        start !== "0" && h("a.button", { key: "newest", id: "newest", href: link({}) }, "Newest"),
        next !== "0" && h("a.button", { key: "older", id: "older", href: link({ older: next }) }, "Older"),
      ),
    ];
  };
  const filter = select(
    { id: "payment-state", "aria-label": "State" },
    Object.entries(STATES).map(([value, [, name]]) => [value, name]),
    state ?? "OUTGOING_PAYMENT_STATE_UNSPECIFIED",
    (chosen) => (location.hash = link({ state: chosen })),
  );
  const form = searchBox();
  // The class gives the rows the same layout on a phone as those of invoices.
  return () => card("History", null, h("div.invoices", {}, h("div.toolbar", {}, form(), filter), loaded(list, rows)));
}

/** @param {Payment[]} payments */
export function paymentTable(payments) {
  return ownedTable("Outgoing payments", ["Payment", "State", "Amount#", "Description", "Started"], payments, row);
}

/**
 * @param {Payment} payment
 * @param {import("../dom.js").Child} owner
 */
function row(payment, owner) {
  return h(
    "tr",
    { key: payment.index },
    h("td", {}, paymentLink(payment.hash, payment.index)),
    h("td", {}, paymentBadge(payment)),
    h("td.number", {}, amount(sat(payment.amount_msat))),
    h("td.clip", {}, foreign(payment.description)),
    owner,
    h("td.muted", {}, time(payment.created_at_ms)),
  );
}
