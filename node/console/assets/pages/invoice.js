// One invoice: its QR code, terms, parts and timeline.

import { ApiError, CODE, consistency, get, may, now, post } from "../api.js";
import { h } from "../dom.js";
import { base64, channel, count, duration, hex, sat, short, time } from "../format.js";
import { Live } from "../live.js";
import { amount, annotationFacts, badge, button, card, copyButton, empty, foreign, loaded, table } from "../parts.js";
import { openCancelDialog, openSettleDialog } from "./invoice-dialogs.js";
import { amountOf, stateBadge } from "./invoices.js";
import { offerLink } from "./offers.js";
import { qrCode, qrPlaceholder } from "./qr.js";

/** @import { Message } from "../api.js" */
/** @import { Child } from "../dom.js" */
/** @import { Location, Page } from "../live.js" */
/** @typedef {Message<"Invoice">} Invoice */
/** @typedef {Message<"GetInvoiceTimelineResponse">} Timeline */

/** Junk parts can give an invoice any number of events. The page keeps the latest ones. */
const EVENTS_MAX = 500;

/** @type {Record<Message<"TimelineEntry">["kind"], [string, string]>} */
const EVENTS = {
  EVENT_KIND_UNSPECIFIED: ["bad", "HTLC refused"],
  EVENT_KIND_ADDED: ["plain", "Created"],
  EVENT_KIND_HTLC_JOINED: ["info", "Part arrived"],
  EVENT_KIND_ACCEPTED: ["info", "Payment complete"],
  EVENT_KIND_SET_FAILED: ["bad", "Payment failed back"],
  EVENT_KIND_SETTLING: ["good", "Decided to settle"],
  EVENT_KIND_SETTLED: ["good", "Paid"],
  EVENT_KIND_PARTIAL: ["bad", "Partly paid"],
  EVENT_KIND_CANCELED: ["plain", "Canceled"],
  EVENT_KIND_EXPIRED: ["plain", "Expired"],
  EVENT_KIND_HTLC_FINAL: ["plain", "Part resolved"],
  EVENT_KIND_HTLC_UNCONFIRMED: ["bad", "Part unconfirmed"],
};

/** What replaces the QR code in each state. @type {Partial<Record<Invoice["state"], [string, string, string, string]>>} */
const OUTCOMES = {
  INVOICE_STATE_ACCEPTED: ["warn", "…", "Held", "The whole payment has arrived, and waits for a decision."],
  INVOICE_STATE_SETTLING: ["good", "…", "Settling", "The cluster has settled it, and waits for LND's confirmation."],
  INVOICE_STATE_SETTLED: ["good", "✓", "Paid", "LND has confirmed every part."],
  INVOICE_STATE_PARTIAL: ["bad", "!", "Partly paid", "At least one part was lost after the decision to settle."],
  INVOICE_STATE_CANCELED: ["plain", "×", "Canceled", "It can no longer be paid."],
  INVOICE_STATE_EXPIRED: ["plain", "×", "Expired", "It can no longer be paid."],
};

/**
 * @param {Location} location
 * @returns {Page}
 */
export function invoicePage({ id, signal }) {
  const back = h("a", { href: "#/invoices" }, "← Invoices");
  const heading = h("h1", { tabindex: -1 }, "Invoice");
  if (!/^[0-9a-f]{64}$/i.test(id)) {
    return {
      title: "Invoice",
      view: () => [back, heading, h("div.card", {}, empty("This address has no valid payment hash"))],
    };
  }
  const hash = base64(id);
  /** @type {Live<{ invoice: Invoice | null, qr?: string[] }>} */
  const live = new Live(signal, 500, async (previous) => {
    const { invoice } = await get("invoice", { hash, consistency: consistency() }).catch((error) => {
      if (error instanceof ApiError && error.code === CODE.NOT_FOUND) return { invoice: null };
      throw error;
    });
    if (previous && previous.invoice?.state !== invoice?.state) timeline.refresh();
    if (previous?.qr || invoice?.state !== "INVOICE_STATE_OPEN" || !invoice.payment_request)
      return { ...previous, invoice };
    const code = await post("invoice/qr", { payment_request: invoice.payment_request }).catch(() => undefined);
    return { invoice, qr: code?.rows };
  });
  /** @type {Live<Timeline>} */
  const timeline = new Live(signal, 2_000, async (previous) => {
    const next = await get("invoice/timeline", { hash, after_sequence: previous?.next_sequence ?? "0" });
    return { ...next, events: [...(previous?.events ?? []), ...next.events].slice(-EVENTS_MAX) };
  });
  const nodes = may("ClusterService/GetStatus") ? new Live(signal, 60_000, () => get("status")) : null;
  /** @param {string} key */
  const aliasOf = (key) => nodes?.data?.front_nodes.find((node) => node.pub_key === key)?.alias ?? short(key);
  const refresh = () => live.refresh();
  const view = () => {
    const invoice = live.data?.invoice;
    const isHeld = invoice?.state === "INVOICE_STATE_ACCEPTED";
    const actions = invoice && [
      (isHeld || invoice.state === "INVOICE_STATE_OPEN") &&
        may("InvoiceService/CancelInvoice") &&
        button("Cancel invoice", () => openCancelDialog(invoice, refresh), { key: "cancel" }),
      isHeld &&
        may("InvoiceService/SettleInvoice") &&
        button("Settle", () => openSettleDialog(invoice, refresh), { key: "settle", class: "primary" }),
    ];
    return [
      h("div.page-head", {}, h("div", {}, back, heading), h("div.actions", {}, actions)),
      loaded(live, ({ invoice, qr }) =>
        invoice
          ? h(
              "div.stack",
              {},
              h("div.card.invoice", {}, outcome(invoice, qr), terms(invoice)),
              invoice.htlcs.length > 0 && parts(invoice, aliasOf),
            )
          : h(
              "div.card",
              {},
              empty(
                "The cluster has no invoice with this hash",
                "A stateless invoice appears when its first part arrives. To find an invoice by its preimage, use Search.",
              ),
            ),
      ),
      card("Timeline", null, loaded(timeline, entries)),
    ];
  };
  return { title: `Invoice ${id.slice(0, 10)}`, view };
}

/**
 * @param {Invoice} invoice
 * @param {string[] | undefined} qr
 */
function outcome(invoice, qr) {
  const waiting = ["info", "…", "Waiting for a payment", "There is no QR code for this invoice."];
  const content =
    invoice.state === "INVOICE_STATE_OPEN" && qr
      ? [qrCode(qr, "payment request"), copyButton("Copy payment request", invoice.payment_request)]
      : qrPlaceholder(OUTCOMES[invoice.state] ?? waiting);
  return h("div.pay", { "aria-live": "polite" }, content);
}

/**
 * Describes the timeout or the block deadline of a held payment, whichever comes first.
 * @param {Invoice} invoice
 */
function deadlineOf({ set_timeout_at_ms: timeout, settle_deadline_height: height, settle_deadline_ms: estimate }) {
  const [timeoutMs, blockMs] = [Number(timeout), Number(estimate)];
  if (timeoutMs && !(blockMs && blockMs < timeoutMs)) return `${time(timeoutMs)}, in ${duration(timeoutMs - now())}`;
  return height > 0 && `Block ${count(height)}${blockMs ? `, in about ${duration(blockMs - now())}` : ""}`;
}

/** @param {Invoice} invoice */
function terms(invoice) {
  const isOpen = invoice.state === "INVOICE_STATE_OPEN";
  const expiresMs = Number(invoice.expires_at_ms);
  const deadline = deadlineOf(invoice);
  const { offer } = invoice;
  /** @type {[string, Child][]} */
  const facts = [
    ["Application", invoice.application && foreign(invoice.application)],
    ["Description", invoice.description && foreign(invoice.description)],
    ...annotationFacts(invoice),
    ["Description hash", invoice.description_hash && h("code", {}, hex(invoice.description_hash))],
    ["Lightning address", invoice.lightning_address && foreign(invoice.lightning_address)],
    ["Offer", offer && offerLink(offer.offer_id)],
    ["Quantity", offer && offer.quantity !== "0" && count(offer.quantity)],
    ["Payer's note", offer?.payer_note && foreign(offer.payer_note)],
    [
      "Requested",
      invoice.amount_msat !== "0" && sat(invoice.amount_msat) !== amountOf(invoice) && sat(invoice.amount_msat),
    ],
    ["Arrived so far", isOpen && invoice.amount_paid_msat !== "0" && sat(invoice.amount_paid_msat)],
    ["Created", time(invoice.created_at_ms)],
    ["Expires", isOpen && `${time(expiresMs)}, in ${duration(expiresMs - now())}`],
    ["Deadline", deadline && [h("strong", {}, deadline), ". The payment then goes back to the payer."]],
    ["Finished", invoice.finalized_at_ms !== "0" && time(invoice.finalized_at_ms)],
    ["Payment hash", h("code", {}, hex(invoice.hash))],
    ["Preimage", invoice.preimage && h("code", {}, hex(invoice.preimage))],
    [
      "Payment request",
      invoice.payment_request && h("details", {}, h("summary", {}, "Show"), h("code", {}, invoice.payment_request)),
    ],
  ];
  const present = facts
    .filter(([, value]) => value)
    .map(([name, value]) => h("div", { key: name }, h("dt", {}, name), h("dd", {}, value)));
  return h(
    "div.stack",
    {},
    h("p.amount", {}, amount(amountOf(invoice)), " ", stateBadge(invoice)),
    h("dl", {}, present),
  );
}

/**
 * Describes an HTLC by its final resolution or, until then, by the cluster's decision.
 * @param {Message<"HtlcInfo">} htlc
 */
export function htlcBadge({ final, verdict, on_chain: isOnChain }) {
  const where = isOnChain ? " on chain" : "";
  if (final === "open")
    return verdict === "held"
      ? badge("warn", `Held${where}`)
      : badge("info", `${verdict === "settle" ? "Settling" : "Failing"}${where}`);
  return final.endsWith("settled")
    ? badge("good", `Settled${where}`)
    : badge("bad", final === "unconfirmed" ? "Unconfirmed" : "Failed");
}

/**
 * @param {Invoice} invoice
 * @param {(key: string) => string} aliasOf
 */
function parts(invoice, aliasOf) {
  const rows = invoice.htlcs.map((htlc) =>
    h(
      "tr",
      {},
      h("td", {}, htlc.front_node ? foreign(aliasOf(htlc.front_node)) : "None: internal payment"),
      h("td.number", {}, amount(sat(htlc.outgoing_amount_msat))),
      h("td", { title: htlc.note || undefined }, htlcBadge(htlc)),
      h("td.mono", {}, channel(htlc.chan_id)),
      h("td.number", {}, count(htlc.incoming_expiry)),
    ),
  );
  return card(
    "Parts",
    null,
    table("Parts of the payment", ["Front node", "Amount#", "State", "Channel", "Expiry block#"], rows),
  );
}

/** @param {Timeline} timeline */
function entries({ events, refusals, complete }) {
  const all = [...events, ...refusals].sort((one, other) => Number(one.time_ms) - Number(other.time_ms));
  if (!all.length && complete)
    return empty("No events", "Nothing has happened yet, or the events are past their retention.");
  const items = all.map((entry) => {
    const [tone, title] = EVENTS[entry.kind] ?? ["plain", "Event"];
    const sum = entry.amount_msat !== "0" && amount(` · ${sat(entry.amount_msat)}`);
    const heading = h(
      "p",
      {},
      h("strong", {}, title),
      sum,
      entry.front_node && [" through ", foreign(entry.front_node)],
    );
    return h(
      `li.${tone}`,
      {},
      h("span.muted", {}, time(entry.time_ms)),
      h("div", {}, heading, h("p.muted", {}, entry.detail)),
    );
  });
  return [h("ol.timeline", {}, items), !complete && h("p.muted", { role: "status" }, "Searching for later events…")];
}
