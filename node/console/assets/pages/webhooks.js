// The Webhooks page: the secrets of new webhooks, and each webhook's failures and dead letters.

import { get, may, post } from "../api.js";
import { h } from "../dom.js";
import { plural, time } from "../format.js";
import { Live } from "../live.js";
import { actionButton, badge, button, empty, foreign, hiddenHeader, loaded, table } from "../parts.js";
import { invoiceLink } from "./invoices.js";
import { openAddDialog, secretCards } from "./new-webhook.js";
import { paymentLink } from "./payment-list.js";

/** @import { Message } from "../api.js" */
/** @import { Location, Page } from "../live.js" */
/** @typedef {Message<"Webhook">} Webhook */

/**
 * @param {Location} location
 * @returns {Page}
 */
export function webhooksPage({ signal }) {
  const live = new Live(signal, 2_000, () => Promise.all([get("webhooks"), get("webhooks/failures")]));
  const add = () => openAddDialog(() => live.refresh());
  const view = () => [
    h(
      "div.page-head",
      {},
      h("h1", { tabindex: -1 }, "Webhooks"),
      may("WebhookService/AddWebhook") && button("New webhook", add, { class: "primary" }),
    ),
    secretCards(),
    loaded(live, ([{ webhooks }, { failures }]) =>
      webhooks.length
        ? h(
            "div.stack",
            {},
            webhooks.map((one) =>
              webhookCard(
                one,
                failures.find((failure) => failure.webhook_id === one.id),
                () => live.refresh(),
              ),
            ),
          )
        : h("div.card", {}, empty("No webhooks yet", "A webhook notifies your application of payments.")),
    ),
  ];
  return { title: "Webhooks", view };
}

/**
 * @param {Webhook} webhook
 * @param {Message<"WebhookFailure"> | undefined} failure
 * @param {() => unknown} refresh
 */
function webhookCard(webhook, failure, refresh) {
  const { id, application } = webhook;
  const letters = [
    ...webhook.dead_letters.map((letter) => ({ ...letter, payment: false })),
    ...(webhook.payments?.dead_letters ?? []).map((letter) => ({ ...letter, payment: true })),
  ];
  const missed = Object.entries({ invoice: webhook.missed, payment: webhook.payments?.missed }).flatMap(
    ([topic, range]) =>
      range ? [`Retention removed undelivered ${topic} events from ${range.first} to ${range.last}.`] : [],
  );
  const state = webhook.paused
    ? badge("plain", "Paused")
    : failure
      ? badge("bad", "Failing")
      : letters.length || missed.length
        ? badge("warn", letters.length ? "Has dead letters" : "Has missed events")
        : badge("good", "Delivering");
  const test = async () => {
    const { attempt } = await post("webhook/test", { id });
    if (!attempt?.delivered) throw new Error(`The test event was not delivered: ${attempt?.error}`);
    return `The receiver accepted the test event in ${attempt.duration_ms} ms.`;
  };
  /** @param {typeof letters} chosen */
  const redeliver = async (chosen) => {
    for (const { sequence, payment } of chosen) {
      const { attempt } = await post("webhook/redeliver", { id, sequence, payment });
      refresh();
      if (!attempt?.delivered) throw new Error(`Event ${sequence} was not delivered: ${attempt?.error}`);
    }
    return `Delivered ${plural(chosen.length, "event")}.`;
  };
  const canRedeliver = may("WebhookService/RedeliverEvent");
  const rows = letters.toReversed().map((letter) =>
    h(
      "tr",
      { key: `${letter.payment}/${letter.sequence}` },
      h("td", {}, letter.payment ? [paymentLink(letter.hash), " (outgoing)"] : invoiceLink(letter.hash)),
      h(
        "td",
        {},
        canRedeliver &&
          actionButton("Redeliver", () => redeliver([letter]), {
            "aria-label": `Redeliver ${letter.payment ? "payment event" : "event"} ${letter.sequence}`,
          }),
      ),
      h("td.number", {}, letter.sequence),
      h("td.number", {}, letter.attempts),
      h("td.muted", {}, time(letter.time_ms)),
      h("td.clip", { title: letter.error }, foreign(letter.error)),
    ),
  );
  const actions = [
    may("WebhookService/TestWebhook") && actionButton("Send a test event", test, { key: "test" }),
    canRedeliver &&
      letters.length > 1 &&
      actionButton("Redeliver all", () => redeliver(letters), { key: "all", class: "primary" }),
  ];
  return h(
    "section.card.stack",
    { key: id },
    h(
      "div.card-head",
      {},
      h("h2", {}, foreign(webhook.description || `Webhook ${id}`), " ", state),
      h("div.actions", {}, actions),
    ),
    h("p", {}, h("code", {}, foreign(webhook.url))),
    application && h("p", {}, "Only for the application ", foreign(application), "."),
    h("p.muted", {}, `${plural(webhook.pending_events, "event")} pending, ${plural(letters.length, "dead letter")}.`),
    missed.map((text) => h("p.verdict.warn", {}, text)),
    failure &&
      h(
        "p.verdict.bad",
        {},
        failure.payment ? "Payment event" : "Event",
        ` ${failure.sequence} failed at ${time(failure.time_ms)}, and will be retried: `,
        foreign(failure.error),
      ),
    letters.length > 0 &&
      table(
        `Dead letters of webhook ${id}`,
        ["Invoice", hiddenHeader("Actions"), "Event#", "Attempts#", "Dead since", "Last error"],
        rows,
      ),
  );
}
