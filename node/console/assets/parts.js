// The building blocks that all pages share.

import { ApiError, CODE, messageOf, ownApplication, session } from "./api.js";
import { h, redraw } from "./dom.js";
import { short, time } from "./format.js";

/** @import { Child, Children, Props, View } from "./dom.js" */
/** @import { Live } from "./live.js" */
/** @typedef {"good" | "warn" | "bad" | "info" | "plain"} Tone */

const NOTICE_MS = 8_000;

/**
 * Isolates text that someone else chose, so that it cannot reorder the text around it.
 * @param {string} text
 */
export function foreign(text) {
  return h("bdi", {}, text);
}

/**
 * A peer's alias is not unique, so its key is always shown too.
 * @param {string} alias
 * @param {string} key
 */
export function peerName(alias, key) {
  return h("span.peer", {}, alias && foreign(alias), key ? h("code", {}, short(key)) : "unknown peer");
}

/**
 * Dims the millisatoshis of a formatted amount, so that they are not mistaken for thousands.
 * @param {string} text
 */
export function amount(text) {
  return text.split(/(\.\d+)/).map((part, at) => (at % 2 ? h("small.muted", {}, part) : part));
}

/**
 * @param {Tone} tone
 * @param {Child} text
 */
export function badge(tone, text) {
  return h(`span.badge.${tone}`, {}, text);
}

/**
 * @param {string} label
 * @param {Child} value
 * @param {Child} [note]
 */
export function tile(label, value, note) {
  return h("div.tile", {}, h("p.label", {}, label), h("p.value", {}, value), h("p.muted", {}, note));
}

/**
 * A list of named values, without the empty ones.
 * @param {Record<string, Child>} facts
 */
export function factList(facts) {
  return h(
    "dl",
    {},
    Object.entries(facts).map(([name, value]) => value && h("div", {}, h("dt", {}, name), h("dd", {}, value))),
  );
}

/**
 * @param {string} title
 * @param {Child} actions
 * @param {Children} content
 */
export function card(title, actions, ...content) {
  const heading = h("div.card-head", {}, h("h2", {}, title), h("div.actions", {}, actions));
  return h("section.card", { key: title, "aria-label": title }, heading, content);
}

/**
 * @param {string} title
 * @param {Child} [hint]
 */
export function empty(title, hint) {
  return h("div.empty", {}, h("p.strong", {}, title), h("p.muted", {}, hint));
}

/**
 * @param {string} label
 * @param {() => unknown} onclick
 * @param {Props} [props]
 */
export function button(label, onclick, props = {}) {
  return h("button", { type: "button", onclick, ...props }, label);
}

/**
 * A button that runs an action, and reports its result or error in a notice.
 * @param {string} label
 * @param {() => Promise<string>} action
 * @param {Props} [props]
 */
export function actionButton(label, action, props = {}) {
  /** @param {{ currentTarget: HTMLElement }} event */
  const onclick = async ({ currentTarget: element }) => {
    if (element.ariaBusy) return;
    element.ariaBusy = "true";
    await action().then(notify, (error) => notify(messageOf(error), "bad"));
    element.ariaBusy = null;
  };
  return h("button", { type: "button", onclick, ...props }, label);
}

/**
 * @param {string} label
 * @param {View} control
 * @param {Child} [hint]
 */
export function field(label, control, hint) {
  return h("label.field", {}, h("span.label", {}, label), control, hint && h("span.muted", {}, hint));
}

/**
 * @param {Props} props
 * @param {readonly (readonly [value: string, label: string])[]} options
 * @param {string} chosen
 * @param {(value: string) => void} [onChange]
 */
export function select(props, options, chosen, onChange) {
  /** @param {{ target: HTMLSelectElement }} event */
  const onchange = (event) => onChange?.(event.target.value);
  const all = options.map(([value, label]) => h("option", { value, selected: value === chosen }, label));
  return h("select", { ...props, onchange }, all);
}

/**
 * A table that scrolls sideways on a narrow screen. A header that is a string may end in "#" to align numbers.
 * @param {string} label
 * @param {(string | View)[]} headers
 * @param {Child} rows
 */
export function table(label, headers, rows) {
  const cells = headers.map((header) => {
    if (typeof header !== "string") return header;
    return h(header.endsWith("#") ? "th.number" : "th", { scope: "col" }, header.replace(/#$/, ""));
  });
  const content = h("table", {}, h("thead", {}, h("tr", {}, cells)), h("tbody", {}, rows));
  return h("div.scroll", { role: "group", "aria-label": label, tabindex: 0 }, content);
}

/**
 * A table of records. For an operator, it has a column of their applications before the last one, if any has an owner.
 * @template {{ application: string }} T
 * @param {string} label
 * @param {(string | View)[]} headers
 * @param {T[]} records
 * @param {(record: T, owner: Child) => View} row
 */
export function ownedTable(label, headers, records, row) {
  const isShown = !ownApplication() && records.some((record) => record.application);
  const rows = records.map((record) => row(record, isShown && h("td.wide", {}, foreign(record.application))));
  const header = h("th.wide", { scope: "col" }, "Application");
  return table(label, isShown ? headers.toSpliced(-1, 0, header) : headers, rows);
}

/**
 * The header of a column that needs no visible title.
 * @param {string} name
 */
export function hiddenHeader(name) {
  return h("th", { scope: "col" }, h("span.hidden", {}, name));
}

/**
 * Shows live data, or its loading or error state. Data that could not be refreshed or confirmed is marked as stale.
 * @template T
 * @param {Live<T>} live
 * @param {(data: T) => Child} view
 * @param {{ isCurrentWithoutQuorum?: boolean }} [options]
 * @returns {View}
 */
export function loaded(live, view, { isCurrentWithoutQuorum = false } = {}) {
  const { data, error } = live;
  if (data === undefined) {
    if (!error) return h("div.loading", { role: "status", "aria-busy": "true" }, h("span.hidden", {}, "Loading…"));
    if (error instanceof ApiError && error.code === CODE.PERMISSION_DENIED) {
      return empty("Your login cannot view this", `${messageOf(error)}.`);
    }
    const hint = h("p.muted", {}, foreign(messageOf(error)), h("br"), "The console keeps trying.");
    return h("div.empty", { role: "alert" }, h("p.strong.bad-text", {}, "Could not load this"), hint);
  }
  const isUnconfirmed = !isCurrentWithoutQuorum && !session.current?.quorum;
  const cause = error ? messageOf(error) : "The server has not responded yet.";
  const why = live.isStale ? `Last updated ${time(live.updatedAt)}. ${cause}` : "Not confirmed by a quorum.";
  const mark = (live.isStale || isUnconfirmed) && h("p.stale-note", {}, badge("warn", "Stale"), " ", foreign(why));
  return h("div.live", { class: mark && "stale" }, mark, view(data));
}

/** Shows the start of long lists, each with a button for the rest. */
export class Excerpt {
  /** @type {Set<string>} */
  #expanded = new Set();
  #length;

  /** @param {number} length */
  constructor(length) {
    this.#length = length;
  }

  /**
   * @template T
   * @param {T[]} items
   * @param {(shown: T[]) => Child} view
   * @param {string} [name] Tells several lists apart.
   */
  view(items, view, name = "") {
    const isExpanded = this.#expanded.has(name);
    const toggle = () => {
      if (!this.#expanded.delete(name)) this.#expanded.add(name);
      redraw();
    };
    return [
      view(isExpanded ? items : items.slice(0, this.#length)),
      items.length > this.#length &&
        h("div.pager", {}, button(isExpanded ? "Show fewer" : `Show all ${items.length}`, toggle)),
    ];
  }
}

/** The state of a form: its submission, and the error that the last one ended in. */
export class Form {
  error = "";
  isBusy = false;
  #submit;

  /** @param {(text: (name: string) => string, data: FormData) => Promise<unknown>} submit */
  constructor(submit) {
    this.#submit = submit;
  }

  /**
   * @param {Props} props
   * @param {Children} content
   */
  view(props, ...content) {
    /** @param {SubmitEvent & { target: HTMLFormElement }} event */
    const onsubmit = async (event) => {
      event.preventDefault();
      if (this.isBusy) return;
      const [element, data] = [event.target, new FormData(event.target)];
      [this.isBusy, this.error] = [true, ""];
      redraw();
      await this.#submit((name) => String(data.get(name) ?? ""), data).catch(
        (error) => (this.error = messageOf(error)),
      );
      this.isBusy = false;
      // The form may have been closed during the request, and its error must not go unseen.
      if (this.error && !element.isConnected) notify(this.error, "bad");
      redraw();
    };
    const error = this.error && h("p.form-error", { role: "alert" }, foreign(this.error));
    return h("form", { ...props, onsubmit, "aria-busy": String(this.isBusy) }, content, error);
  }
}

/**
 * Returns the view of a search box.
 * @param {string} label
 * @param {(text: string) => Promise<unknown>} find
 */
export function searchForm(label, find) {
  const form = new Form((text) => find(text("search").trim()));
  // The browser must not remember a preimage.
  const props = { type: "search", name: "search", autocomplete: "off", placeholder: label, "aria-label": label };
  return () => form.view({ role: "search" }, h("input", props), h("button", { type: "submit" }, "Find"));
}

/**
 * Says how far a search got that has not examined every record.
 * @param {string | undefined} reachedMs
 * @param {boolean} [isForward]
 */
export function searchExtent(reachedMs = "0", isForward = false) {
  const [direction, rest] = isForward ? ["up", "Newer"] : ["back", "Older"];
  return `${reachedMs === "0" ? "" : `Searched ${direction} to ${time(reachedMs)}. `}${rest} ones may match.`;
}

/**
 * Shows the result of an action for a few seconds.
 * @param {string} text
 * @param {Tone} [tone]
 */
export function notify(text, tone = "good") {
  const notice = Object.assign(document.createElement("p"), { className: `notice ${tone}`, textContent: text });
  document.getElementById("notices")?.append(notice);
  setTimeout(() => notice.remove(), tone === "good" ? NOTICE_MS / 2 : NOTICE_MS * 2);
}

/**
 * @param {string} label
 * @param {string} text
 */
export function copyButton(label, text) {
  return actionButton(label, async () => {
    if (!navigator.clipboard) throw new Error("The browser allows copying only over HTTPS. Select the text instead.");
    await navigator.clipboard.writeText(text);
    return "Copied.";
  });
}

/**
 * The rows for the reference and the metadata of an invoice or a payment.
 * @param {{ reference: string, metadata: Record<string, string> }} record
 * @returns {[string, Child][]}
 */
export function annotationFacts({ reference, metadata }) {
  const entries = Object.entries(metadata).sort();
  return [
    ["Reference", reference && foreign(reference)],
    ["Metadata", entries.length > 0 && entries.map(([key, value]) => h("div", {}, foreign(key), ": ", foreign(value)))],
  ];
}
