// The Applications page: each application's volume, limits and budget.

import { get } from "../api.js";
import { h } from "../dom.js";
import { count, sat, time } from "../format.js";
import { Live } from "../live.js";
import { amount, empty, factList, foreign, loaded } from "../parts.js";
import { budgetUse } from "./budget.js";

/** @import { Message } from "../api.js" */
/** @import { Location, Page } from "../live.js" */

/**
 * @param {Location} location
 * @returns {Page}
 */
export function applicationsPage({ signal }) {
  const list = new Live(signal, 2_000, () => get("applications"));
  const hint = ["Give each one its own macaroon and invoices with ", h("code", {}, "muxcli app add"), "."];
  const view = () => [
    h("h1", { tabindex: -1 }, "Applications"),
    loaded(list, ({ applications }) =>
      applications.length
        ? h("div.grid", {}, applications.map(applicationCard))
        : h("div.card", {}, empty("No applications yet", hint)),
    ),
  ];
  return { title: "Applications", view };
}

/** @param {Message<"Application">} application */
function applicationCard(application) {
  const { id, name, budget, open_invoices_max: openMax, calls_per_second_max: callsMax } = application;
  const privileges = application.privileges.map((one) =>
    String(one).replace("APPLICATION_PRIVILEGE_", "").replaceAll("_", " ").toLowerCase(),
  );
  return h(
    "section.card.stack",
    { key: id, "aria-label": name },
    h(
      "div.card-head",
      {},
      h("h2", {}, foreign(name)),
      h("p.muted", {}, `Totals since ${time(application.created_at_ms)}`),
    ),
    factList({
      Received: amount(sat(application.received_msat)),
      Sent: amount(sat(application.sent_msat)),
      "Routing fees": amount(sat(application.fees_msat)),
      "Open invoices": [count(application.open_invoices), openMax !== "0" && ` of at most ${count(openMax)}`],
      Calls: callsMax ? `Up to ${count(callsMax)} per second at each replica` : "Unlimited",
      Privileges: privileges.join(", ") || "None",
    }),
    budget ? budgetUse(budget, "Budget") : h("p.budget", {}, "It has no budget, so it cannot pay."),
  );
}
