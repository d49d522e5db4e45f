// Shows a firewall limit, and edits it for one or many scopes.

import { messageOf, post } from "../api.js";
import { h } from "../dom.js";
import { count, sat } from "../format.js";
import { amountText, parseAmount, parseCount } from "../input.js";
import { Form, actionButton, button, field, notify, select } from "../parts.js";

/** @import { Message } from "../api.js" */
/** @typedef {Message<"FirewallLimit">} Limit */
/** @typedef {Message<"FirewallScope">} Scope */

/** The number of changes that always fit into one request. */
const CHANGES_PER_REQUEST = 25;

/** @type {[Limit["mode"], string][]} */
const MODES = [
  ["FIREWALL_MODE_FAIL", "Fail"],
  ["FIREWALL_MODE_QUEUE", "Queue"],
  ["FIREWALL_MODE_QUEUE_PEER_INITIATED", "Queue if the peer opened the channel"],
  ["FIREWALL_MODE_BLOCK", "Block every forward"],
];

const VALUES = /** @type {const} */ ([
  { name: "max_pending", label: "Pending HTLCs", suffix: "pending", isAmount: false },
  { name: "max_hourly_rate", label: "HTLCs per hour", suffix: "per hour", isAmount: false },
  { name: "max_pending_msat", label: "Pending sat", suffix: "pending", isAmount: true },
  { name: "max_htlc_msat", label: "Sat per HTLC", suffix: "per HTLC", isAmount: true },
]);

/** @param {Limit | undefined} limit */
export function limitText(limit) {
  if (limit?.mode === "FIREWALL_MODE_BLOCK") return "Blocked";
  const values = VALUES.flatMap(({ name, suffix, isAmount }) =>
    limit?.[name] ? `${(isAmount ? sat : count)(limit[name])} ${suffix}` : [],
  );
  if (!values.length) return "Unlimited";
  return `${values.join(", ")}${limit?.mode === "FIREWALL_MODE_FAIL" ? "" : ", then queue"}`;
}

/**
 * Sends the changes for many scopes in batches. Each batch is applied whole or not at all.
 * @param {Scope[]} scopes
 * @param {(batch: Scope[]) => Promise<Message<"UpdateFirewallRulesResponse">>} send
 */
async function inBatches(scopes, send) {
  const warnings = new Set();
  for (let done = 0; done < scopes.length; done += CHANGES_PER_REQUEST) {
    const response = await send(scopes.slice(done, done + CHANGES_PER_REQUEST)).catch((error) => {
      throw done
        ? new Error(`${messageOf(error)} (${done} of ${scopes.length} limits were changed; try again for the rest)`)
        : error;
    });
    response.warnings.forEach((warning) => warnings.add(warning));
  }
  warnings.forEach((warning) => notify(warning, "warn"));
}

/**
 * Returns the view of a form that sets the same limit for all `scopes`.
 * @param {{ title: string, scopes: () => Scope[], initial: Limit | undefined, canRemove: boolean }} options
 * @param {(isChanged: boolean) => void} close
 */
export function limitEditor({ title, scopes, initial, canRemove }, close) {
  const form = new Form(async (text) => {
    const values = VALUES.filter(({ name }) => !/^(unlimited)?$/i.test(text(name).trim())).map(
      ({ name, label, isAmount }) => {
        const value = (isAmount ? parseAmount : parseCount)(label, text(name));
        if (value === 0n)
          throw new Error(`${label}: 0 is not a limit. Leave it empty for none, or choose "Block every forward".`);
        return [name, String(value)];
      },
    );
    const limit = { ...Object.fromEntries(values), mode: text("mode") };
    await inBatches(scopes(), (batch) =>
      post("firewall/rules", { set: { limits: batch.map((scope) => ({ ...limit, scope })) } }, { idempotent: true }),
    );
    notify("The limit applies at every front node.");
    close(true);
  });
  const remove = async () => {
    await inBatches(scopes(), (batch) => post("firewall/rules", { clear_limits: batch }, { idempotent: true }));
    close(true);
    return "The limit was removed.";
  };
  /** @param {KeyboardEvent} event */
  const onkeydown = (event) => void (event.key === "Escape" && close(false));
  return () =>
    form.view(
      { class: "editor stack", "aria-label": title, onkeydown },
      h(
        "div.fields",
        {},
        VALUES.map(({ name, label, isAmount }) => {
          const value = initial?.[name] && (isAmount ? amountText(initial[name]) : initial[name]);
          return field(
            label,
            h("input", { name, value, placeholder: "unlimited", inputmode: "numeric", autocomplete: "off" }),
          );
        }),
        field("Above the limit", select({ name: "mode" }, MODES, initial?.mode ?? "FIREWALL_MODE_FAIL")),
      ),
      h(
        "div.actions",
        {},
        h("button.primary", { type: "submit" }, "Save"),
        canRemove && actionButton("Remove limit", remove),
        button("Discard", () => close(false)),
      ),
    );
}
