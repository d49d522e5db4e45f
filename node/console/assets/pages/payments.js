// The Sending page: the totals of outgoing payments, the paying nodes, the budgets and the payments in doubt.

import { get, ownApplication } from "../api.js";
import { h } from "../dom.js";
import { count, plural, sat, short, wholeSat } from "../format.js";
import { Live } from "../live.js";
import { amount, badge, card, empty, foreign, loaded, table, tile } from "../parts.js";
import { budgetUse } from "./budget.js";
import { DOUBT_REMEDY, paymentLink, paymentList } from "./payment-list.js";

/** @import { Message } from "../api.js" */
/** @import { Location, Page } from "../live.js" */
/** @typedef {Message<"GetSendingStatusResponse">} Status */

/** The upper half of the key of an application's budget (`ApplicationId::budget_key`), which signs no macaroon. */
const APPLICATION_BUDGET_PREFIX = 0x6b1d93a7n;

/**
 * @param {Location} location
 * @returns {Page}
 */
export function paymentsPage(location) {
  const status = new Live(location.signal, 2_000, () => get("sending"));
  const list = paymentList(location);
  const view = () => [
    h("h1", { tabindex: -1 }, "Outgoing payments"),
    loaded(status, summary),
    // Until the reconciliation, the cluster refuses to list payments.
    status.data && !status.data.needs_reconciliation && !isUnused(status.data) && list(),
  ];
  return { title: "Sending", view };
}

/** @param {Status} status */
function isUnused({ nodes, budgets, succeeded, failed, in_flight: inFlight }) {
  return !nodes.length && !budgets.length && [succeeded, failed, inFlight].every((total) => total === "0");
}

/** @param {string} text */
const code = (text) => h("code", {}, text);

/**
 * Returns the replica's advice on how to turn sending on, with its commands as code.
 * @param {Status} status
 */
const remedy = (status) =>
  (status.remedy || "see the manual").split("`").map((part, at) => (at % 2 ? code(part) : part));

/** @param {Status} status */
function summary(status) {
  if (isUnused(status) && !status.needs_reconciliation) {
    const hint = [
      "This cluster only receives. To let it pay invoices, ",
      ...remedy(status),
      ". Then give an application a budget with ",
      code("muxcli app add"),
      ".",
    ];
    return h("div.card", {}, empty("Sending is off", hint));
  }
  return h(
    "div.stack",
    {},
    headline(status),
    h(
      "div.tiles",
      {},
      tile("Sent", amount(sat(status.sent_msat)), `In ${plural(status.succeeded, "payment")}.`),
      tile("Routing fees", amount(sat(status.fees_msat)), "In addition to the amounts."),
      tile("In flight", count(status.in_flight), "These can still succeed or fail."),
      tile("Failed", count(status.failed), "These cost nothing."),
    ),
    status.in_doubt.length > 0 && doubts(status.in_doubt),
    h(
      "div.columns",
      { key: "resources" },
      status.nodes.length > 0 && card("Paying nodes", null, nodes(status.nodes)),
      card("Budgets", null, budgets(status.budgets)),
    ),
  );
}

/**
 * Says what the cluster can send, or why it cannot.
 * @param {Status} status
 */
function headline(status) {
  /** @type {(tone: string, title: string, ...text: import("../dom.js").Children) => import("../dom.js").View} */
  const verdict = (tone, title, ...text) =>
    h(`div.verdict.${tone}`, { key: "headline", role: "status" }, h("p.title", {}, title), h("p", {}, text));
  if (status.needs_reconciliation) {
    return verdict(
      "warn",
      "Sending needs reconciliation",
      "The cluster was restored from a backup that may lack payments, so it sends and lists none. Stop every replica of the original cluster, and run ",
      code("muxcli payment reconcile --former-replicas-stopped"),
      " with the budget admin macaroon.",
    );
  }
  if (!status.nodes.length) {
    return verdict("warn", "Sending is off", "To turn it on, ", ...remedy(status), ".");
  }
  if (!status.headline) return false;
  const { state, text } = status.headline;
  const tone = state === "ok" ? "good" : state === "down" ? "bad" : "warn";
  return h(`div.verdict.${tone}`, { key: "headline", role: "status" }, h("p.title", {}, text));
}

/** @param {Message<"OutgoingPayment">[]} payments */
function doubts(payments) {
  const items = payments.map((payment) =>
    h(
      "li",
      { key: payment.hash },
      badge("bad", "In doubt"),
      h(
        "div",
        {},
        h(
          "p.strong",
          {},
          paymentLink(payment.hash),
          ` ${sat(payment.amount_msat)} through `,
          foreign(payment.attempts.at(-1)?.front_node_alias ?? ""),
        ),
        h("p", {}, foreign(payment.doubt)),
      ),
    ),
  );
  return card("Payments in doubt", null, h("p.verdict.bad", {}, DOUBT_REMEDY), h("ul.alarms.doubts", {}, items));
}

/** @param {Message<"PayingNode">[]} all */
function nodes(all) {
  const rows = all.map((node) => {
    const state = !node.connected
      ? badge("bad", "Offline")
      : node.disabled
        ? badge("plain", "Disabled")
        : node.problem
          ? badge("bad", "Cannot pay")
          : node.last_error
            ? badge("warn", "Failing")
            : badge("good", "Ready");
    return h(
      "tr",
      { key: node.pub_key },
      h("td", {}, foreign(node.alias || short(node.pub_key))),
      h("td", {}, state),
      h("td.number", {}, wholeSat(node.outbound_msat)),
      h("td.number.wide", {}, count(node.in_flight)),
    );
  });
  const errors = all
    .filter((node) => node.problem || node.last_error)
    .map((node) =>
      h("p.bad-text", { key: node.pub_key }, foreign(node.alias), ": ", foreign(node.problem || node.last_error)),
    );
  const headers = ["Node", "State", "Outbound#", h("th.number.wide", { scope: "col" }, "In flight")];
  return [table("Liquidity of the paying nodes", headers, rows), errors];
}

/** @param {Message<"Budget">[]} all */
function budgets(all) {
  if (ownApplication() && !all.length) return empty("No budget", "An operator must grant one before you can pay.");
  const active = all.filter((one) => !one.revoked);
  const revoked = all.length - active.length;
  return [
    active.length
      ? h("ul.budgets", {}, active.map(budget))
      : empty("No budgets", [
          "Only a macaroon with a budget can pay. Create one with ",
          code("muxcli budget add"),
          ".",
        ]),
    revoked > 0 && h("p.muted", {}, `Not shown: ${plural(revoked, "revoked budget")}.`),
  ];
}

/** @param {Message<"Budget">} one */
function budget(one) {
  const hasRootKey = BigInt(one.root_key_id) >> 32n !== APPLICATION_BUDGET_PREFIX;
  return h("li", { key: one.root_key_id }, budgetUse(one, one.name, hasRootKey && ` Root key ${one.root_key_id}.`));
}
