// Shows a firewall limit, and edits it for one or many scopes.

import { get, messageOf, post } from "../api.js";
import { h } from "../dom.js";
import { count, sat } from "../format.js";
import { amountText, parseAmount, parseCount } from "../input.js";
import { Form, actionButton, button, field, foreign, notify, select } from "../parts.js";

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

/**
 * @param {Limit | undefined} limit
 * @param {boolean} isEnforced Whether the firewall refuses forwards now.
 */
export function limitText(limit, isEnforced) {
  const note = isEnforced ? "" : " (not enforced)";
  if (limit?.mode === "FIREWALL_MODE_BLOCK") return isEnforced ? "Blocked" : `Would block${note}`;
  const queue = limit?.mode === "FIREWALL_MODE_FAIL" ? "" : " (then queue)";
  const values = VALUES.flatMap(({ name, suffix, isAmount }) =>
    // A forward that is too large fails in every mode.
    limit?.[name] ? `${(isAmount ? sat : count)(limit[name])} ${suffix}${name === "max_htlc_msat" ? "" : queue}` : [],
  );
  return values.length ? values.join(", ") + note : "Unlimited";
}

/**
 * Returns the limit of a peer's incoming forwards, or the default limit if `peer` is empty.
 * @param {Limit[]} limits
 * @param {string | undefined} peer
 */
export function incomingLimit(limits, peer) {
  return limits.find(({ scope }) => scope?.direction === "DIRECTION_INCOMING" && scope.incoming_peer === peer);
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
 * Says where a saved limit takes effect. The rules alone do not tell, because a proxy may be missing or degraded.
 * @returns {Promise<[string, import("../parts.js").Tone]>}
 */
async function effectOfLimits() {
  const nodes = (await get("firewall/status").catch(() => null))?.front_nodes;
  if (!nodes?.length) return ["The limit is saved, but no front node has reported that it enforces it.", "warn"];
  if (nodes.every((node) => !node.enforcing && !node.error)) {
    return ["The limit is saved, but the firewall only observes, so every forward still passes.", "warn"];
  }
  const others = nodes.filter((node) => !node.enforcing).map((node) => node.front_node);
  return others.length
    ? [`The limit is saved, but may not be enforced at ${others.join(", ")}.`, "warn"]
    : ["The limit applies at every front node.", "good"];
}

/**
 * Returns the view of a form that edits a limit. With `isBulk`, the scopes are incoming peers, and each keeps the values
 * whose fields stay empty.
 * @param {{ title: string, scopes: () => Scope[], initial?: Limit, canRemove: boolean, isBulk?: boolean }} options
 * @param {(isChanged: boolean) => void} close
 */
export function limitEditor({ title, scopes, initial, canRemove, isBulk = false }, close) {
  const form = new Form(async (text) => {
    const filled = VALUES.filter(({ name }) => text(name).trim()).map(({ name, label, isAmount }) => {
      if (text(name).trim().toLowerCase() === "unlimited") return [name, undefined];
      const value = (isAmount ? parseAmount : parseCount)(label, text(name));
      if (value === 0n)
        throw new Error(`${label}: 0 is not a limit. Write "unlimited", or choose "Block every forward".`);
      return [name, String(value)];
    });
    const changes = Object.fromEntries(text("mode") ? [...filled, ["mode", text("mode")]] : filled);
    if (!Object.keys(changes).length) throw new Error("Fill in a value, or choose what happens above the limit.");
    const current = isBulk ? ((await get("firewall/rules")).rules?.limits ?? []) : [];
    /** @param {Scope} scope */
    const changed = (scope) => ({
      ...(incomingLimit(current, scope.incoming_peer) ?? incomingLimit(current, "")),
      ...changes,
      scope,
    });
    await inBatches(scopes(), (batch) =>
      post("firewall/rules", { set: { limits: batch.map(changed) } }, { idempotent: true }),
    );
    close(true);
    notify(...(await effectOfLimits()));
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
        "p.muted",
        {},
        isBulk ? 'Each peer keeps its other values. Write "unlimited" to remove one.' : ["Editing: ", foreign(title)],
      ),
      h(
        "div.fields",
        {},
        VALUES.map(({ name, label, isAmount }) => {
          const value = initial?.[name] && (isAmount ? amountText(initial[name]) : initial[name]);
          return field(
            label,
            h("input", { name, value, placeholder: isBulk ? "unchanged" : "unlimited", autocomplete: "off" }),
          );
        }),
        field(
          "Above the limit",
          isBulk
            ? select({ name: "mode" }, [["", "Unchanged"], ...MODES], "")
            : select({ name: "mode" }, MODES, initial?.mode ?? "FIREWALL_MODE_FAIL"),
        ),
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
