// Shows how much of a budget is used.

import { h } from "../dom.js";
import { sat, wholeSat } from "../format.js";
import { badge, foreign } from "../parts.js";

/** @import { Message } from "../api.js" */

/** The percentage of a budget above which the alarm MuxBudgetNearlyUsed is raised. */
const NEARLY_USED_PERCENT = 90n;

/**
 * @param {Message<"Budget">} budget
 * @param {string} title
 * @param {import("../dom.js").Child} [note]
 */
export function budgetUse({ name, limits, spent_msat: spent, reserved_msat: reserved }, title, note) {
  const [used, max] = [BigInt(spent) + BigInt(reserved), BigInt(limits?.day_max_msat ?? 0)];
  const isNearlyUsed = used * 100n > max * NEARLY_USED_PERCENT;
  const feeLimit = `${sat(limits?.fee_base_msat ?? 0)} + ${(limits?.fee_ppm ?? 0) / 10_000}%`;
  return h(
    "div.budget",
    {},
    h(
      "div.spread",
      {},
      h("p.strong", {}, foreign(title), " ", isNearlyUsed && badge("warn", used < max ? "Nearly used" : "Used up")),
      h("p", {}, `${wholeSat(used)} of ${wholeSat(max)} per day`),
    ),
    h("progress", { value: Number(used), max: Math.max(1, Number(max)), "aria-label": `Use of budget ${name}` }),
    h(
      "p.muted",
      {},
      reserved !== "0" && `${wholeSat(reserved)} of that is reserved for payments in flight. `,
      `Up to ${sat(limits?.payment_max_msat ?? 0)} per payment, and ${feeLimit} in fees.`,
      note,
    ),
  );
}
