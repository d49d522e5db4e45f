// The list of BOLT 12 offers, and the dialog that creates one.

import { get, idempotencyKeys, may, ownApplication, post } from "../api.js";
import { openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { hex, sat, short, time } from "../format.js";
import { parseAmount, parseCount } from "../input.js";
import { Live } from "../live.js";
import {
  amount,
  badge,
  button,
  empty,
  field,
  foreign,
  loaded,
  notify,
  ownedTable,
  searchForm,
  select,
} from "../parts.js";

/** @import { Message } from "../api.js" */
/** @import { Location, Page } from "../live.js" */
/** @typedef {Message<"Offer">} Offer */

const PAGE_SIZE = 25;

/** @type {[string, string][]} */
const EXPIRIES = [
  ["0", "Never"],
  ["86400", "After 1 day"],
  ["604800", "After 1 week"],
  ["2592000", "After 30 days"],
  ["31536000", "After 1 year"],
];

/** @param {Offer} offer */
export function offerBadge({ state, paths }) {
  if (state !== "OFFER_STATE_ACTIVE") return badge("plain", state === "OFFER_STATE_EXPIRED" ? "Expired" : "Disabled");
  const working = paths.filter((path) => !path.problem).length;
  if (working === 0) return badge("bad", "No path");
  if (working === 1) return badge("warn", "One path");
  return working < paths.length ? badge("warn", "Path down") : badge("good", "Active");
}

/** @param {Offer} offer */
export function priceOf(offer) {
  return offer.amount_msat === "0" ? "Any amount" : amount(sat(offer.amount_msat));
}

/** @param {string} id In Base64. */
export function offerLink(id) {
  return h("a.mono", { href: `#/offers/${hex(id)}` }, short(id));
}

/**
 * @param {Location} location
 * @returns {Page}
 */
export function offersPage({ query, signal }) {
  const start = query.get("older") ?? "0";
  const list = new Live(signal, 2_000, () => get("offers", { before: start, limit: PAGE_SIZE }));
  const form = searchForm("Offer or its id", async (text) => {
    const [found] = text ? (await get("offers", { offer: text })).offers : [];
    if (found) location.hash = `#/offers/${hex(found.id)}`;
  });
  /** @param {Message<"ListOffersResponse">} page */
  const rows = ({ offers, next_before: next }) => [
    offers.length
      ? ownedTable("Offers", ["Offer", "State", "Amount#", "Description", "Created"], offers, row)
      : empty(
          start === "0" ? "No offers yet" : "No older offers",
          "A BOLT 12 offer is a payment code that can be paid many times.",
        ),
    h(
      "nav.pager",
      { "aria-label": "Pages of offers" },
      start !== "0" && h("a.button", { key: "newest", id: "newest", href: "#/offers" }, "Newest"),
      next !== "0" && h("a.button", { key: "older", id: "older", href: `#/offers?older=${next}` }, "Older"),
    ),
  ];
  const view = () => [
    h(
      "div.page-head",
      {},
      h("h1", { tabindex: -1 }, "Offers"),
      may("OfferService/CreateOffer") && button("New offer", openCreateDialog, { class: "primary" }),
    ),
    h("div.card.invoices", {}, h("div.toolbar", {}, form()), loaded(list, rows)),
  ];
  return { title: "Offers", view };
}

/**
 * @param {Offer} offer
 * @param {import("../dom.js").Child} owner
 */
function row(offer, owner) {
  return h(
    "tr",
    { key: offer.id },
    h("td", {}, offerLink(offer.id)),
    h("td", {}, offerBadge(offer)),
    h("td.number", {}, priceOf(offer)),
    h("td.clip", {}, foreign(offer.description)),
    owner,
    h("td.muted", {}, time(offer.created_at_ms)),
  );
}

function openCreateDialog() {
  /** @type {(name: string, inputmode?: string) => import("../dom.js").View} */
  const input = (name, inputmode) => h("input", { name, inputmode, autocomplete: "off" });
  const content = () => [
    field("Amount in sat", input("amount", "numeric"), "Leave it empty to let the payer choose."),
    field("Description", input("description")),
    field("Expires", select({ name: "expiry" }, EXPIRIES, "0")),
    h(
      "details",
      {},
      h("summary", {}, "More options"),
      field(
        "Maximum quantity",
        input("quantity", "numeric"),
        "The amount is then the price of one item. Some wallets cannot pay such an offer.",
      ),
      !ownApplication() && field("Application", input("application"), "It owns the offer and its invoices."),
      field(
        "Front nodes",
        input("nodes"),
        "Up to four aliases or keys, separated by commas. By default, the cluster chooses up to three.",
      ),
    ),
    h("p.muted", {}, "An offer's terms and front nodes cannot be changed later."),
  ];
  const withKey = idempotencyKeys();
  openDialog({ title: "New offer", content, action: "Create" }, async (text) => {
    const request = {
      amount_msat: text("amount").trim() ? String(parseAmount("Amount", text("amount"))) : "0",
      description: text("description"),
      expiry_seconds: text("expiry"),
      quantity_max: text("quantity").trim() ? String(parseCount("Maximum quantity", text("quantity"))) : "0",
      application: text("application").trim(),
      front_nodes: text("nodes")
        .split(",")
        .map((name) => name.trim())
        .filter(Boolean),
    };
    const { offer, warnings } = await post("offers", withKey(request), { idempotent: true });
    warnings.forEach((warning) => notify(warning, "warn"));
    if (offer) location.hash = `#/offers/${hex(offer.id)}`;
  });
}
