// The Search page, which finds invoices and outgoing payments.

import { consistency, may, post, token } from "../api.js";
import { h } from "../dom.js";
import { parseAmount } from "../input.js";
import { Live } from "../live.js";
import { Form, button, card, empty, field, loaded, searchExtent, searchForm } from "../parts.js";
import { invoiceTable } from "./invoices.js";
import { paymentTable } from "./payment-list.js";

/** @import { Message } from "../api.js" */
/** @import { Location, Page } from "../live.js" */
/** @typedef {{ text: string, amount: string, from: string, to: string }} Fields */
/** @typedef {Message<"SearchResponse"> & { complete: boolean }} Matches */

const PAGE_SIZE = 25;
const MINUTE_MS = 60_000;
const TEXT_LABEL = "Hash, preimage, payment request or description";
const BLANK = { text: "", amount: "", from: "", to: "" };

const KINDS = /** @type {const} */ ([
  { route: "search/invoices", needs: "SearchService/SearchInvoices", title: "Invoices" },
  { route: "search/payments", needs: "SearchService/SearchPayments", title: "Outgoing payments" },
]);

/**
 * The latest search and its login. It may contain a preimage, so it is never in the URL or in the browser's storage.
 * @type {{ fields: Fields, token: string | null } | undefined}
 */
let latest;

/** @param {string} text */
export function openSearch(text) {
  latest = { fields: { ...BLANK, text }, token: token() };
  location.hash = "#/search";
}

/** Returns the view of a search box for another page. */
export function searchBox() {
  const form = searchForm(TEXT_LABEL, async (text) => openSearch(text));
  return () => KINDS.some(({ needs }) => may(needs)) && form();
}

/**
 * @param {Location} location
 * @returns {Page}
 */
export function searchPage({ signal }) {
  const initial = latest?.token === token() ? latest.fields : BLANK;
  let closer = new AbortController();
  /** @param {Fields} fields */
  const start = (fields) => {
    const request = requestOf(fields);
    closer.abort();
    closer = new AbortController();
    latest = { fields, token: token() };
    const ended = AbortSignal.any([signal, closer.signal]);
    return Object.values(fields).some(Boolean) ? KINDS.map((kind) => resultsCard(kind, request, ended)) : [];
  };
  let cards = start(initial);
  const form = new Form(async (text) => {
    cards = start({ text: text("text").trim(), amount: text("amount").trim(), from: text("from"), to: text("to") });
  });
  /** @type {(name: keyof Fields, type: string) => import("../dom.js").View} */
  const input = (name, type) => h("input", { name, type, value: initial[name], autocomplete: "off" });
  const view = () => [
    h("h1", { tabindex: -1 }, "Search"),
    form.view(
      { class: "card stack" },
      field(TEXT_LABEL, input("text", "search"), "The start of a hash or payment request is enough."),
      h(
        "div.fields.search",
        {},
        field("Amount in sat", input("amount", "text")),
        field("From", input("from", "datetime-local")),
        field("To", input("to", "datetime-local")),
      ),
      h("div.actions", {}, h("button.primary", { type: "submit" }, "Find")),
    ),
    cards.map((view) => view()),
  ];
  return { title: "Search", view };
}

/** @param {Fields} fields */
function requestOf({ text, amount, from, to }) {
  const amountMsat = amount ? parseAmount("Amount", amount) : 0n;
  const [fromMs, toMs] = [from ? Date.parse(from) : 0, to ? Date.parse(to) + MINUTE_MS : 0];
  if (amount && !amountMsat) throw new Error("Amount: write more than 0, or leave it empty.");
  if (!(fromMs >= 0 && toMs >= 0)) throw new Error("Choose times between the years 1970 and 9999.");
  if (to && fromMs >= toMs) throw new Error("The period is empty: From must not be after To.");
  return { text, amount_msat: String(amountMsat), from_ms: String(fromMs), to_ms: String(toMs) };
}

/**
 * Searches until there is a page of matches, and returns the card's view.
 * @param {(typeof KINDS)[number]} kind
 * @param {ReturnType<typeof requestOf>} request
 * @param {AbortSignal} signal
 */
function resultsCard({ route, needs, title }, request, signal) {
  const name = title.toLowerCase();
  if (!may(needs)) return () => card(title, null, empty(`Your login cannot search ${name}`));
  let wanted = PAGE_SIZE;
  /** @param {Pick<Matches, "invoices" | "payments">} found */
  const missing = ({ invoices, payments }) => wanted - invoices.length - payments.length;
  /** @type {Live<Matches>} */
  const matches = new Live(signal, 2_000, async (previous) => {
    if (previous && (previous.next_cursor === "0" || missing(previous) <= 0)) return previous;
    const { invoices = [], payments = [], next_cursor: cursor = "0" } = previous ?? {};
    const next = { ...request, cursor, limit: missing({ invoices, payments }) };
    const page = await post(route, { ...next, consistency: consistency() }, { idempotent: true });
    const all = { ...page, invoices: [...invoices, ...page.invoices], payments: [...payments, ...page.payments] };
    return { ...all, complete: all.next_cursor === "0" || missing(all) <= 0 };
  });
  const more = () => {
    wanted += PAGE_SIZE;
    matches.refresh();
  };
  const hint = route === "search/invoices" && "A stateless invoice appears when its first part arrives.";
  /** @param {Matches} found */
  const rows = ({ invoices, payments, next_cursor: cursor, reached_ms: reached, complete }) => [
    invoices.length > 0 && invoiceTable(invoices),
    payments.length > 0 && paymentTable(payments),
    cursor === "0"
      ? !invoices.length && !payments.length && empty(`No ${name} match`, hint)
      : h("div.pager", {}, h("span.muted", {}, searchExtent(reached)), complete ? button("More", more) : "Searching…"),
  ];
  return () => card(title, null, h("div.invoices", {}, loaded(matches, rows)));
}
