// The list of invoices.

import { consistency, get, may } from "../api.js";
import { h } from "../dom.js";
import { hex, sat, short, time } from "../format.js";
import { Live } from "../live.js";
import { amount, badge, button, empty, foreign, loaded, ownedTable, searchExtent, select } from "../parts.js";
import { openCreateDialog, openExportDialog } from "./invoice-dialogs.js";
import { searchBox } from "./search.js";

/** @import { Message } from "../api.js" */
/** @import { Location, Page } from "../live.js" */
/** @typedef {Message<"Invoice">} Invoice */
/** @typedef {{ invoices: Invoice[], next_add_index: string, reached_ms: string, complete: boolean }} Listing */

const PAGE_SIZE = 25;

/** @type {Record<Invoice["state"], [import("../parts.js").Tone, string]>} */
const STATES = {
  INVOICE_STATE_UNSPECIFIED: ["plain", "All states"],
  INVOICE_STATE_OPEN: ["info", "Open"],
  INVOICE_STATE_ACCEPTED: ["warn", "Held"],
  INVOICE_STATE_SETTLING: ["good", "Settling"],
  INVOICE_STATE_SETTLED: ["good", "Paid"],
  INVOICE_STATE_PARTIAL: ["bad", "Partly paid"],
  INVOICE_STATE_CANCELED: ["plain", "Canceled"],
  INVOICE_STATE_EXPIRED: ["plain", "Expired"],
};

/** @param {Invoice} invoice */
export function stateBadge(invoice) {
  return badge(...(STATES[invoice.state] ?? ["plain", String(invoice.state)]));
}

/** @param {Invoice} invoice */
export function amountOf(invoice) {
  const isFinal = invoice.state === "INVOICE_STATE_SETTLED" || invoice.state === "INVOICE_STATE_PARTIAL";
  const paid = invoice.state === "INVOICE_STATE_OPEN" ? "0" : invoice.amount_paid_msat;
  const msat = isFinal ? invoice.amount_received_msat : paid === "0" ? invoice.amount_msat : paid;
  return msat === "0" && !isFinal ? "Any amount" : sat(msat);
}

/** @param {string} hash In Base64. */
export function invoiceLink(hash) {
  return h("a.mono", { href: `#/invoices/${hex(hash)}` }, short(hash));
}

/**
 * @param {Location} location
 * @returns {Page}
 */
export function invoicesPage({ query, signal }) {
  const state = /** @type {Invoice["state"][]} */ (Object.keys(STATES))
    .slice(1)
    .find((one) => one === query.get("state"));
  const newer = query.get("newer");
  const start = newer ?? query.get("older") ?? "0";
  /** @param {Record<string, string>} cursor */
  const link = (cursor) => `#/invoices?${new URLSearchParams({ ...(state && { state }), ...cursor })}`;
  // Each call searches a limited number of invoices, so a rare state can need several. `resumeAt` is where the first
  // match was found. Each later poll searches one more stretch before it again, starting at `sweepAt`.
  let [resumeAt, sweepAt] = [start, start];
  /** @param {string} after */
  const read = (after) =>
    get("invoices", {
      after_add_index: after,
      newest_first: !newer,
      limit: PAGE_SIZE,
      consistency: consistency(),
      states: state ? [state] : [],
    });
  /** @type {Live<Listing>} */
  const list = new Live(signal, 2_000, async (previous) => {
    let page = await read(sweepAt);
    const isFound = page.invoices.length > 0 || page.next_add_index === "0";
    [resumeAt, sweepAt] = isFound ? [sweepAt, start] : [resumeAt, page.next_add_index];
    if (!isFound && previous?.complete) page = await read(resumeAt);
    const complete = page.invoices.length > 0 || page.next_add_index === "0";
    return { ...page, invoices: newer ? page.invoices.toReversed() : page.invoices, complete };
  });
  const form = searchBox();
  /** @param {string} chosen */
  const filter = (chosen) => (location.hash = link({ state: chosen }));
  /** @param {Listing} listing */
  const rows = ({ invoices, next_add_index: next, reached_ms: reached, complete }) => {
    if (!complete) return empty("Searching…", searchExtent(reached, Boolean(newer)));
    if (!invoices.length && start === "0" && !state)
      return empty("No invoices yet", "Invoices appear here as your applications create them.");
    const [first, last] = [invoices[0]?.add_index, invoices.at(-1)?.add_index];
    const [hasNewer, hasOlder] = newer ? [next !== "0", true] : [start !== "0", next !== "0"];
    return [
      invoices.length ? invoiceTable(invoices) : empty("No invoices match"),
      h(
        "nav.pager",
        { "aria-label": "Pages of invoices" },
        start !== "0" && h("a.button", { key: "newest", id: "newest", href: link({}) }, "Newest"),
        hasNewer && first && h("a.button", { key: "newer", id: "newer", href: link({ newer: first }) }, "Newer"),
        hasOlder &&
          last &&
          h("a.button", { key: "older", id: "older", href: link({ older: newer ? last : next }) }, "Older"),
      ),
    ];
  };
  const view = () => [
    h(
      "div.page-head",
      {},
      h("h1", { tabindex: -1 }, "Invoices"),
      h(
        "div.actions",
        {},
        may("ConsoleService/ExportInvoices") && button("Export CSV", openExportDialog),
        may("InvoiceService/AddInvoice") && button("New invoice", openCreateDialog, { class: "primary" }),
      ),
    ),
    h(
      "div.card.invoices",
      {},
      h(
        "div.toolbar",
        {},
        form(),
        select(
          { "aria-label": "State" },
          Object.entries(STATES).map(([value, [, name]]) => [value, name]),
          state ?? "INVOICE_STATE_UNSPECIFIED",
          filter,
        ),
      ),
      loaded(list, rows),
    ),
  ];
  return { title: "Invoices", view };
}

/** @param {Invoice[]} invoices */
export function invoiceTable(invoices) {
  return ownedTable("Invoices", ["Invoice", "State", "Amount#", "Description", "Created"], invoices, row);
}

/**
 * @param {Invoice} invoice
 * @param {import("../dom.js").Child} owner
 */
function row(invoice, owner) {
  const text = invoice.description || invoice.lightning_address;
  return h(
    "tr",
    { key: invoice.hash },
    h("td", {}, invoiceLink(invoice.hash)),
    h("td", {}, stateBadge(invoice)),
    h("td.number", {}, amount(amountOf(invoice))),
    h(
      "td.clip",
      {},
      text ? foreign(text) : invoice.stateless && h("span.muted", {}, invoice.offer ? "Offer" : "Stateless"),
    ),
    owner,
    h("td.muted", {}, time(invoice.created_at_ms)),
  );
}
