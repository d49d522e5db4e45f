// One outgoing payment: its terms, its outcome and its attempts.

import { ApiError, CODE, get } from "../api.js";
import { h } from "../dom.js";
import { base64, hex, sat, short, time } from "../format.js";
import { Live } from "../live.js";
import { amount, annotationFacts, badge, card, empty, foreign, loaded } from "../parts.js";
import { DOUBT_REMEDY, paymentBadge } from "./payment-list.js";

/** @import { Message } from "../api.js" */
/** @import { Child } from "../dom.js" */
/** @import { Location, Page } from "../live.js" */
/** @typedef {Message<"OutgoingPayment">} Payment */

/**
 * @param {Location} location
 * @returns {Page}
 */
export function paymentPage({ id, query, signal }) {
  const heading = h(
    "div",
    {},
    h("a", { href: "#/payments" }, "← Sending"),
    h("h1", { tabindex: -1 }, "Outgoing payment"),
  );
  /** @param {string} title */
  const nothing = (title) => h("div.card", {}, empty(title));
  if (!/^[0-9a-f]{64}$/i.test(id)) {
    return { title: "Payment", view: () => [heading, nothing("This address has no valid payment hash")] };
  }
  const live = new Live(signal, 1_000, () => load(base64(id), /^\d{1,18}$/.exec(query.get("number") ?? "")?.[0]));
  /** @param {Payment} payment @param {boolean} isLatest */
  const content = (payment, isLatest) =>
    h(
      "div.stack",
      {},
      !isLatest &&
        h(
          "p.verdict.info",
          {},
          "The invoice was sent again after this payment failed. ",
          h("a", { href: `#/payments/${id}` }, "Show the latest payment"),
        ),
      payment.doubt && h("div.verdict.bad", {}, h("p.strong", {}, foreign(payment.doubt)), h("p", {}, DOUBT_REMEDY)),
      terms(payment),
      card("Attempts", null, attempts(payment)),
      payment.remedy && h("p.verdict.info", {}, foreign(payment.remedy)),
    );
  const view = () => [
    heading,
    loaded(live, ({ latest, payment }) =>
      payment ? content(payment, payment === latest) : nothing("The cluster has no outgoing payment with this hash"),
    ),
  ];
  return { title: `Payment ${id.slice(0, 10)}`, view };
}

/**
 * Reads the latest payment of a hash, and the one with the number `index`, which can be an earlier one that failed.
 * @param {string} hash
 * @param {string | undefined} index
 */
async function load(hash, index) {
  const latest = await get("sending/payment", { hash }).catch((error) => {
    if (error instanceof ApiError && error.code === CODE.NOT_FOUND) return null;
    throw error;
  });
  if (!latest || !index || latest.index === index) return { latest, payment: latest };
  const { payments } = await get("sending/payments", { before_index: String(BigInt(index) + 1n), limit: 1 });
  return { latest, payment: payments.find((one) => one.index === index && one.hash === hash) ?? latest };
}

/** @param {Payment} payment */
function terms(payment) {
  /** @param {string} text */
  const code = (text) => text && h("code", {}, text);
  /** @type {[string, Child][]} */
  const rows = [
    ["Failure", payment.failure && foreign(payment.failure)],
    ["Destination", code(hex(payment.destination ?? ""))],
    ["Application", payment.application && foreign(payment.application)],
    ["Description", payment.description && foreign(payment.description)],
    ["Recipient", payment.recipient && foreign(payment.recipient)],
    ...annotationFacts(payment),
    ["Routing fee", payment.state === "OUTGOING_PAYMENT_STATE_SUCCEEDED" && amount(sat(payment.fee_msat))],
    ["Fee limit", amount(sat(payment.fee_limit_msat))],
    ["Budget", payment.root_key_id === "0" ? "None: found after a restore" : foreign(payment.budget_name)],
    ["Started", time(payment.created_at_ms)],
    ["Ended", payment.ended_at_ms !== "0" && time(payment.ended_at_ms)],
    ["Payment hash", code(hex(payment.hash))],
    ["Preimage", code(hex(payment.preimage))],
    ["Payment request", code(payment.payment_request)],
  ];
  const present = rows
    .filter(([, value]) => value)
    .map(([name, value]) => h("div", { key: name }, h("dt", {}, name), h("dd", {}, value)));
  return h(
    "div.card.stack",
    { key: "terms" },
    h("p.amount", {}, amount(sat(payment.amount_msat)), " ", paymentBadge(payment)),
    h("dl", {}, present),
  );
}

/** @param {Payment} payment */
function attempts(payment) {
  if (!payment.attempts.length) return empty("No front node was asked to pay");
  const items = payment.attempts.map(({ front_node: key, front_node_alias: alias, failure }) =>
    h(
      "li",
      {},
      failure ? badge("plain", "Failed") : paymentBadge(payment),
      h(
        "div",
        {},
        h("p.strong", {}, payment.internal ? "Internal, without a route" : ["Through ", foreign(alias || short(key))]),
        h("p", {}, foreign(failure)),
      ),
    ),
  );
  return h("ol.alarms", {}, items);
}
