// One offer: its QR code, terms, paths and DNS record.

import { ApiError, CODE, get, may, messageOf, post } from "../api.js";
import { bip353Record } from "../bip353.js";
import { openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { count, hex, short, time } from "../format.js";
import { Live } from "../live.js";
import { Form, badge, button, card, copyButton, empty, factList, field, foreign, loaded, peerName } from "../parts.js";
import { offerBadge, priceOf } from "./offers.js";
import { qrCode, qrPlaceholder } from "./qr.js";
import { openSearch } from "./search.js";

/** @import { Message } from "../api.js" */
/** @import { Location, Page } from "../live.js" */
/** @typedef {Message<"Offer">} Offer */

/** What replaces the QR code in each state. @type {Partial<Record<Offer["state"], [string, string, string, string]>>} */
const OUTCOMES = {
  OFFER_STATE_DISABLED: ["plain", "×", "Disabled", "The cluster refuses requests for it."],
  OFFER_STATE_EXPIRED: ["plain", "×", "Expired", "It can no longer be paid."],
};

/**
 * @param {Location} location
 * @returns {Page}
 */
export function offerPage({ id, signal }) {
  /** @type {Live<{ offer?: Offer, qr?: string[] }>} */
  const live = new Live(signal, 2_000, async (previous) => {
    const page = await get("offers", { offer: id }).catch((error) => {
      if (!(error instanceof ApiError && [CODE.NOT_FOUND, CODE.INVALID_ARGUMENT].includes(error.code))) throw error;
    });
    const offer = page?.offers[0];
    if (previous?.qr || offer?.state !== "OFFER_STATE_ACTIVE") return { ...previous, offer };
    const code = await post("invoice/qr", { payment_request: offer.offer }).catch(() => undefined);
    return { offer, qr: code?.rows };
  });
  const dns = dnsCard(() => live.data?.offer?.offer ?? "");
  const hint = ["If a restore lost it, run ", h("code", {}, "muxcli offer enable"), " with its text."];
  const view = () => [
    h(
      "div.page-head",
      {},
      h("div", {}, h("a", { href: "#/offers" }, "← Offers"), h("h1", { tabindex: -1 }, "Offer")),
      h("div.actions", {}, live.data?.offer && actions(live.data.offer, () => live.refresh())),
    ),
    loaded(live, ({ offer, qr }) =>
      offer
        ? h(
            "div.stack",
            {},
            h("div.card.invoice", {}, paymentCode(offer, qr), terms(offer)),
            offer.state === "OFFER_STATE_ACTIVE" && [paths(offer), dns()],
          )
        : h("div.card", {}, empty("The cluster has no offer with this id", hint)),
    ),
  ];
  return { title: `Offer ${id.slice(0, 10)}`, view };
}

/**
 * @param {Offer} offer
 * @param {() => unknown} refresh
 */
function actions(offer, refresh) {
  const isActive = offer.state === "OFFER_STATE_ACTIVE";
  const [verb, effect] = isActive
    ? [
        "Disable",
        "Payers get no new invoices until you enable it again. Those that they already have stay payable until they expire.",
      ]
    : ["Enable", "Anyone who has the offer can pay it again."];
  const dialog = { title: `${verb} offer ${short(offer.id)}?`, content: () => h("p", {}, effect), action: verb };
  const confirm = () =>
    openDialog({ ...dialog, isDangerous: isActive }, async () => {
      await post(isActive ? "offers/disable" : "offers/enable", { offer: hex(offer.id) }, { idempotent: true });
      await refresh();
    });
  return [
    // A search for all 64 digits would be taken for a payment hash.
    may("SearchService/SearchInvoices") && button("Show invoices", () => openSearch(hex(offer.id).slice(0, 32))),
    offer.state !== "OFFER_STATE_EXPIRED" && may(`OfferService/${verb}Offer`) && button(`${verb} offer`, confirm),
  ];
}

/**
 * @param {Offer} offer
 * @param {string[] | undefined} qr
 */
function paymentCode(offer, qr) {
  const outcome = OUTCOMES[offer.state];
  const content = outcome
    ? qrPlaceholder(outcome)
    : [qr ? qrCode(qr, "offer") : empty("Could not load the QR code"), copyButton("Copy offer", offer.offer)];
  return h("div.pay", { "aria-live": "polite" }, content);
}

/** @param {Offer} offer */
function terms(offer) {
  return h(
    "div.stack",
    {},
    h("p.amount", {}, priceOf(offer), " ", offerBadge(offer)),
    factList({
      Application: offer.application && foreign(offer.application),
      Description: offer.description && foreign(offer.description),
      Quantity: offer.quantity_max !== "0" && `Up to ${count(offer.quantity_max)} items, each at this price`,
      "Front nodes": offer.paths.map((path, at) => [at > 0 && ", ", foreign(path.alias)]),
      Created: time(offer.created_at_ms),
      Expiry: offer.expires_at_ms === "0" ? "Never" : time(offer.expires_at_ms),
      Id: h("code", {}, hex(offer.id)),
      Offer: h("details", {}, h("summary", {}, "Show"), h("code", {}, offer.offer)),
    }),
  );
}

/** @param {Offer} offer */
function paths(offer) {
  const items = offer.paths.map(({ node, alias, problem, warnings }) =>
    h(
      "li",
      { key: node },
      problem ? badge("bad", "Down") : warnings.length ? badge("warn", "Limited") : badge("good", "Working"),
      h(
        "div",
        {},
        peerName(alias, node),
        [problem, ...warnings].map((text) => text && h("p.muted", {}, foreign(messageOf(text)))),
      ),
    ),
  );
  return card(
    "Paths",
    h("p.muted", {}, "Payers request invoices through these nodes. Some try only the first."),
    h("ol.alarms", {}, items),
  );
}

/**
 * Returns the view of the form that writes an offer's DNS record.
 * @param {() => string} offerText
 */
function dnsCard(offerText) {
  let record = "";
  const form = new Form(async (text) => {
    record = bip353Record(text("address"), offerText());
  });
  const input = h("input", {
    name: "address",
    inputmode: "email",
    autocomplete: "off",
    placeholder: "tips@example.com",
  });
  return () => {
    const isShown = record && !form.error;
    return card(
      "BIP 353 record",
      null,
      form.view(
        { class: "stack" },
        field(
          "Name",
          input,
          "Wallets can pay this name once you publish the record in a zone that is signed with DNSSEC.",
        ),
        h(
          "div.actions",
          {},
          h("button", { type: "submit" }, "Show record"),
          isShown && copyButton("Copy record", record),
        ),
        isShown && h("p", {}, h("code", {}, record)),
      ),
    );
  };
}
