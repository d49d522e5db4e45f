// The firewall's table of peers, with their limits. The server searches, sorts and pages it.

import { get, may, session } from "../api.js";
import { focusSoon, h, redraw } from "../dom.js";
import { count, hex, plural, short } from "../format.js";
import { Live } from "../live.js";
import { button, card, empty, hiddenHeader, loaded, peerName, table } from "../parts.js";
import { incomingLimit, limitEditor, limitText } from "./firewall-limits.js";

/** @import { Message } from "../api.js" */
/** @import { Child } from "../dom.js" */
/** @import { Limit, Scope } from "./firewall-limits.js" */
/** @typedef {Message<"ListFirewallPeersResponse">} Peers */

const PAGE_SIZE = 25;

/** The time after which the proxies have a changed rule. */
const PROPAGATION_MS = 400;

const COLUMNS = /** @type {const} */ ([
  ["ORDER_ALIAS", "Peer"],
  ["ORDER_SCORE", "Score"],
  ["ORDER_PENDING", "Pending"],
  ["ORDER_SETTLED", "Settled"],
  ["ORDER_FAILED", "Failed"],
  ["ORDER_REJECTED", "Rejected"],
]);

/**
 * @param {string} peer Empty for the default limit.
 * @returns {Scope}
 */
function from(peer) {
  return { direction: "DIRECTION_INCOMING", incoming_peer: peer, outgoing_peer: "" };
}

/** @param {Scope} scope */
function scopeName({ direction, incoming_peer: incoming, outgoing_peer: outgoing }) {
  /** @param {string} peer */
  const name = (peer) => (peer ? short(peer) : "each peer without its own limit");
  if (direction === "DIRECTION_OUTGOING") return `To ${name(outgoing)}`;
  return `From ${name(incoming)}${direction === "DIRECTION_PAIR" ? ` to ${name(outgoing)}` : ""}`;
}

/**
 * Updates the rows of a page without moving them, so that a click or an open editor stays with its peer.
 * @param {Peers} shown
 * @param {Peers} fresh
 * @returns {Peers}
 */
function inSameOrder(shown, fresh) {
  /** @param {string} key */
  const updated = (key) => fresh.peers.find(({ peer }) => peer === key);
  const kept = shown.peers.flatMap(({ peer }) =>
    updated(peer) ? [] : (incomingLimit(shown.rules?.limits ?? [], peer) ?? []),
  );
  const rules = fresh.rules && { ...fresh.rules, limits: [...fresh.rules.limits, ...kept] };
  return { ...fresh, rules, peers: shown.peers.map((old) => updated(old.peer) ?? old) };
}

export class PeerTable {
  #query = {
    search: "",
    order: /** @type {(typeof COLUMNS)[number][0]} */ ("ORDER_PENDING"),
    descending: true,
    offset: 0,
  };
  /** @type {Set<string>} */
  #selected = new Set();
  /** The open editor, and the id of the button that opened it. @type {{ id: string, view: () => Child } | null} */
  #editor = null;
  /** @type {Live<Peers & { query: object }>} */
  #live;
  #isEnforced = false;

  /**
   * @param {string} frontNode
   * @param {AbortSignal} signal
   */
  constructor(frontNode, signal) {
    this.#live = new Live(signal, 2_000, async (previous) => {
      const query = this.#query;
      const page = await get("firewall/peers", {
        front_node: frontNode,
        limit: PAGE_SIZE,
        by_slot_usage: query.order === "ORDER_PENDING",
        ...query,
      });
      const isPointedAt =
        matchMedia("(hover: hover)").matches && document.querySelector('[aria-label="Peers"] tbody:hover');
      const isInUse = isPointedAt || this.#editor?.id.startsWith("peer-");
      return { ...(isInUse && previous?.query === query ? inSameOrder(previous, page) : page), query };
    });
  }

  /** @param {boolean} isEnforced Whether the firewall refuses forwards now. */
  view(isEnforced) {
    this.#isEnforced = isEnforced;
    /** @param {{ target: HTMLInputElement }} event */
    const oninput = (event) => this.#ask({ search: event.target.value });
    const search = h("input", {
      type: "search",
      placeholder: "Alias or public key",
      "aria-label": "Search peers",
      oninput,
    });
    const current = { isCurrentWithoutQuorum: true };
    return [
      card(
        "Peers",
        search,
        loaded(this.#live, (peers) => this.#peers(peers), current),
      ),
      card(
        "Other limits",
        null,
        loaded(this.#live, (peers) => this.#otherLimits(peers.rules?.limits ?? [])),
      ),
    ];
  }

  /** @param {Partial<{ search: string, order: (typeof COLUMNS)[number][0], descending: boolean, offset: number }>} change */
  #ask(change) {
    this.#query = { ...this.#query, offset: 0, ...change };
    if (this.#editor?.id.startsWith("peer-")) this.#editor = null;
    this.#live.refresh();
  }

  /**
   * @param {string} id
   * @param {string} label
   * @param {Parameters<typeof limitEditor>[0]} options
   */
  #editButton(id, label, options) {
    /** @param {boolean} isChanged */
    const close = (isChanged) => {
      if (isChanged) setTimeout(() => this.#live.refresh(), PROPAGATION_MS);
      // Another editor may have been opened during a slow save.
      if (this.#editor?.id !== id) return;
      this.#editor = null;
      if (isChanged && id === "selected") this.#selected.clear();
      focusSoon(isChanged && id === "selected" ? "input[type=search]" : `#${id}`);
    };
    const open = () => {
      this.#editor = { id, view: limitEditor(options, close) };
      focusSoon(".editor input");
    };
    const props = { id, "aria-label": `${label}: ${options.title}`, "aria-expanded": String(this.#editor?.id === id) };
    return may("FirewallService/UpdateFirewallRules") && button(label, open, props);
  }

  /**
   * @param {string} id
   * @param {number} colspan
   */
  #editorRow(id, colspan) {
    return this.#editor?.id === id ? [h("tr", { key: `${id} editor` }, h("td", { colspan }, this.#editor.view()))] : [];
  }

  /**
   * @param {string} label
   * @param {string[]} peers
   */
  #checkbox(label, peers) {
    const checked = peers.every((peer) => this.#selected.has(peer));
    const onchange = () => {
      peers.forEach((peer) => (checked ? this.#selected.delete(peer) : this.#selected.add(peer)));
      redraw();
    };
    return h("input", { type: "checkbox", "aria-label": label, checked, onchange });
  }

  /** @param {Peers} page */
  #peers({ peers, total, rules }) {
    const { search, order, descending, offset } = this.#query;
    if (!total)
      return search
        ? empty("No peer matches the search")
        : empty("No peers yet", "Peers appear here when they have a channel.");
    const canEdit = may("FirewallService/UpdateFirewallRules");
    const headers = COLUMNS.map(([name, label]) => {
      const sort = () => this.#ask({ order: name, descending: name === order ? !descending : name !== "ORDER_ALIAS" });
      const props = { scope: "col", "aria-sort": name === order && (descending ? "descending" : "ascending") };
      return h(name === "ORDER_ALIAS" ? "th" : "th.number", props, button(label, sort, { class: "sort" }));
    });
    const all = canEdit
      ? [
          h(
            "th",
            { scope: "col" },
            this.#checkbox(
              "Select all peers on this page",
              peers.map((one) => one.peer),
            ),
          ),
        ]
      : [];
    const rows = peers.map((peer) => this.#row(peer, rules?.limits ?? [], canEdit));
    return [
      h("div.peers", {}, table("Peers", [...all, ...headers, "Limit", hiddenHeader("Actions")], rows)),
      this.#selection(),
      h(
        "div.pager",
        {},
        h(
          "span.muted",
          {},
          `${count(Math.min(offset + 1, total))}–${count(offset + peers.length)} of ${count(total)}. Counts are incoming forwards in the last day.`,
        ),
        offset > 0 && button("Previous", () => this.#ask({ offset: offset - PAGE_SIZE }), { key: "previous" }),
        offset + PAGE_SIZE < total && button("Next", () => this.#ask({ offset: offset + PAGE_SIZE }), { key: "next" }),
      ),
    ];
  }

  #selection() {
    if (!this.#selected.size) return null;
    const elsewhere =
      this.#selected.size - (this.#live.data?.peers.filter(({ peer }) => this.#selected.has(peer)).length ?? 0);
    const scopes = () => [...this.#selected].map(from);
    const clear = () => {
      this.#selected.clear();
      this.#editor = null;
      redraw();
    };
    const edit = this.#editButton("selected", "Set limit", {
      title: "the selected peers",
      scopes,
      isBulk: true,
      canRemove: true,
    });
    return h(
      "div.selection.stack",
      { key: "selection" },
      h(
        "div.actions",
        {},
        h("strong", {}, `${plural(this.#selected.size, "peer")} selected`),
        elsewhere > 0 && h("span", {}, `${count(elsewhere)} not on this page`),
        edit,
        button("Clear selection", clear),
      ),
      this.#editor?.id === "selected" && this.#editor.view(),
    );
  }

  /**
   * @param {Message<"FirewallPeer">} report
   * @param {Limit[]} limits
   * @param {boolean} canEdit
   */
  #row({ peer, alias, score, incoming, slots, slots_used: used }, limits, canEdit) {
    /** @param {string} key */
    const limitOf = (key) => incomingLimit(limits, key);
    const [own, id, name, day] = [limitOf(peer), `peer-${hex(peer)}`, alias || short(peer), incoming?.last_day];
    const factors =
      score &&
      `Age ${score.channel_age}, uptime ${score.uptime}, capacity ${score.capacity}, success ${score.forward_success}, hold time ${score.hold_time}`;
    const [rejected, observed] = [BigInt(day?.rejected ?? 0), BigInt(day?.would_reject ?? 0)];
    const edit = this.#editButton(id, "Edit", {
      title: `limit of ${name}`,
      scopes: () => [from(peer)],
      initial: own ?? limitOf(""),
      canRemove: Boolean(own),
    });
    const cells = [
      canEdit && h("td", {}, this.#checkbox(`Select ${name}`, [peer])),
      h("td.name", { title: hex(peer) }, peerName(alias, peer)),
      h(
        "td.number",
        { "data-label": "Score" },
        h("details", {}, h("summary", {}, score?.total), h("p.muted.factors", {}, factors)),
      ),
      h(
        "td.number",
        { "data-label": "Pending" },
        count(incoming?.pending ?? 0),
        incoming && incoming.queued !== "0" && h("span.muted", {}, ` + ${count(incoming.queued)} queued`),
        used > 0 && h(used < slots ? "p.share.muted" : "p.share.bad-text", {}, `${used} of ${slots} slots`),
      ),
      h("td.number", { "data-label": "Settled" }, count(day?.settled ?? 0)),
      h("td.number", { "data-label": "Failed" }, count(day?.failed ?? 0)),
      h(
        "td.number",
        { "data-label": "Rejected" },
        count(rejected),
        observed > 0n && h("span.muted", {}, ` + ${count(observed)} observed`),
      ),
      h(
        own ? "td.limit.wrap.strong" : "td.limit.muted",
        { "data-label": "Limit" },
        own ? limitText(own, this.#isEnforced) : "Default",
      ),
      h("td.number", {}, edit),
    ];
    return [h("tr", { key: id }, cells), this.#editorRow(id, cells.length)];
  }

  /** @param {Limit[]} limits */
  #otherLimits(limits) {
    /** @type {Scope[]} */
    const scopes = [from(""), { ...from(""), direction: "DIRECTION_OUTGOING" }];
    for (const { scope } of limits) if (scope?.outgoing_peer) scopes.push(scope);
    /** @param {Scope | null} scope */
    const idOf = (scope) => `${scope?.direction}-${hex(scope?.incoming_peer ?? "")}-${hex(scope?.outgoing_peer ?? "")}`;
    const rows = scopes.map((scope) => {
      const [id, limit] = [idOf(scope), limits.find((one) => idOf(one.scope) === idOf(scope))];
      const edit = this.#editButton(id, "Edit", {
        title: scopeName(scope),
        scopes: () => [scope],
        initial: limit,
        canRemove: Boolean(limit),
      });
      return [
        h(
          "tr",
          { key: id },
          h("td.wrap", {}, scopeName(scope)),
          h("td.wrap", {}, limitText(limit, this.#isEnforced)),
          h("td.number", {}, edit),
        ),
        this.#editorRow(id, 3),
      ];
    });
    return [
      table("Other limits", ["Forwards", "Limit", hiddenHeader("Actions")], rows),
      session.current?.replica_id === "0" &&
        h(
          "p.muted",
          {},
          "A proxy only shows its limits. Change them in proxy.toml or, if it has a cluster, in the cluster's console.",
        ),
    ];
  }
}
