// The dialogs that create, export, settle and cancel invoices.

import { get, idempotencyKeys, post } from "../api.js";
import { openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { fetchPage, periodFields, periodOf, saveFile } from "../export.js";
import { count, hex, plural, sat, short } from "../format.js";
import { parseAmount, parseHash } from "../input.js";
import { field, notify, select } from "../parts.js";

/** @import { Message } from "../api.js" */

/** @type {[string, string][]} */
const EXPIRIES = [
  ["0", "The cluster's default"],
  ["600", "10 minutes"],
  ["3600", "1 hour"],
  ["86400", "1 day"],
  ["604800", "1 week"],
];

export function openCreateDialog() {
  const content = () => [
    field(
      "Amount in sat",
      h("input", { name: "amount", inputmode: "numeric", autocomplete: "off" }),
      "Leave it empty to let the payer choose.",
    ),
    field("Description", h("input", { name: "description", autocomplete: "off" })),
    field("Expires after", select({ name: "expiry" }, EXPIRIES, "0")),
    h(
      "details",
      {},
      h("summary", {}, "Hold invoice"),
      field(
        "Payment hash",
        h("input.mono", { name: "hash", autocomplete: "off" }),
        "The payment is held until you settle it with the preimage.",
      ),
    ),
  ];
  const withKey = idempotencyKeys();
  openDialog({ title: "New invoice", content, action: "Create" }, async (text) => {
    const request = {
      amount_msat: text("amount").trim() ? String(parseAmount("Amount", text("amount"))) : "0",
      description: text("description"),
      expiry_secs: text("expiry"),
      payment_hash: text("hash").trim() && parseHash("Payment hash", text("hash")),
    };
    const created = await post("invoices", withKey(request), { idempotent: true });
    created.warnings.forEach((warning) => notify(warning, "warn"));
    location.hash = `#/invoices/${hex(created.hash)}`;
  });
}

export function openExportDialog() {
  const period = periodFields();
  const content = () => [
    h("p", {}, "The file has one row for each invoice that was paid on these days, with its amount in msat."),
    h("div.fields", {}, period),
    h("label.check", {}, h("input", { type: "checkbox", name: "unpaid" }), "Include canceled and expired invoices"),
  ];
  openDialog({ title: "Export invoices", content, action: "Download" }, async (text) => {
    const request = { ...periodOf(text), include_unpaid: text("unpaid") !== "" };
    const parts = [];
    let [invoices, receivedMsat, cursor] = [0n, 0n, "0"];
    do {
      const page = await fetchPage(cursor === "0", () =>
        get("invoices/export", { ...request, after_sequence: cursor }),
      );
      page.warnings.forEach((warning) => notify(warning, "warn"));
      parts.push(new Blob([page.csv]));
      [invoices, receivedMsat, cursor] = [
        invoices + BigInt(page.invoices),
        receivedMsat + BigInt(page.received_msat),
        page.next_sequence,
      ];
    } while (cursor !== "0");
    saveFile(`invoices-${text("from")}-to-${text("to")}.csv`, parts);
    notify(`Exported ${plural(invoices, "invoice")} with ${count(receivedMsat)} msat received.`, "info");
  });
}

/**
 * @param {Message<"Invoice">} invoice
 * @param {() => unknown} refresh
 */
export function openSettleDialog(invoice, refresh) {
  const content = () => [
    h(
      "p",
      {},
      `The cluster reveals the preimage and collects ${sat(invoice.amount_paid_msat)}. This cannot be undone.`,
    ),
    field("Preimage", h("input.mono", { name: "preimage", autocomplete: "off" }), "Only a hold invoice needs it."),
  ];
  openDialog({ title: `Settle invoice ${short(invoice.hash)}?`, content, action: "Settle" }, async (text) => {
    const preimage = text("preimage").trim() && parseHash("Preimage", text("preimage"));
    // The set id makes sure that this is still the payment that the dialog describes.
    await post("invoice/settle", { hash: invoice.hash, set_id: invoice.set_id, preimage });
    await refresh();
  });
}

/**
 * @param {Message<"Invoice">} invoice
 * @param {() => unknown} refresh
 */
export function openCancelDialog(invoice, refresh) {
  const effect =
    invoice.state === "INVOICE_STATE_ACCEPTED"
      ? `The held ${sat(invoice.amount_paid_msat)} go back to the payer, even if you have already delivered something for them.`
      : "A payment that is held for it by then goes back to the payer.";
  const content = () => h("p", {}, `The invoice can never be paid afterwards. ${effect}`);
  openDialog(
    { title: `Cancel invoice ${short(invoice.hash)}?`, content, action: "Cancel invoice", isDangerous: true },
    async () => {
      await post("invoice/cancel", { hash: invoice.hash });
      await refresh();
    },
  );
}
