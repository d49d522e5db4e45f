// The Ledger page: downloads the ledger of a period, and shows its totals.

import { get, ownApplication } from "../api.js";
import { h, redraw } from "../dom.js";
import { fetchPage, periodFields, periodOf, saveFile } from "../export.js";
import { count, plural, time } from "../format.js";
import { Form, card, field, foreign, select, table } from "../parts.js";

/** @import { Message } from "../api.js" */
/** @import { Location, Page } from "../live.js" */
/** @typedef {Map<string, { name: string, sums: bigint[] }>} Totals */

const AMOUNTS = /** @type {const} */ ([
  ["net_msat", "Net#"],
  ["received_msat", "Received#"],
  ["hint_fee_msat", "Hint fees#"],
  ["sent_msat", "Sent#"],
  ["routing_fee_msat", "Routing fees#"],
  ["lost_msat", "Lost#"],
]);

/** @type {[string, string][]} */
const FORMATS = [
  ["csv", "CSV"],
  ["jsonl", "JSON Lines"],
];

class Summary {
  rows = 0n;
  reachedMs = "0";
  isClosed = false;
  /** Empty until the last page has arrived. */
  fileName = "";
  /** @type {Totals} */
  applications = new Map();
  /** @type {Totals} */
  frontNodes = new Map();
  /** @type {string[]} */
  gaps = [];
  /** @type {string[]} */
  notes = [];

  /** @param {Message<"ExportLedgerResponse">} page */
  add(page) {
    for (const total of page.totals) {
      this.rows += BigInt(total.rows);
      addTotal(this.applications, total.application, total.application || "No application", total);
      addTotal(this.frontNodes, total.front_node_key, total.front_node || "Unknown", total);
    }
    this.gaps.push(...page.gaps);
    this.notes.push(...page.notes);
    [this.reachedMs, this.isClosed] = [page.reached_ms, page.closed];
  }
}

/**
 * @param {Totals} totals
 * @param {string} key
 * @param {string} name
 * @param {Message<"LedgerTotal">} more
 */
function addTotal(totals, key, name, more) {
  const before = totals.get(key)?.sums ?? [];
  totals.set(key, { name, sums: AMOUNTS.map(([amount], at) => (before[at] ?? 0n) + BigInt(more[amount])) });
}

/**
 * @param {Location} location
 * @returns {Page}
 */
export function ledgerPage({ signal }) {
  let summary = new Summary();
  const form = new Form((text) => download(text, (summary = new Summary()), signal));
  const fields = [
    periodFields(),
    !ownApplication() && field("Application", h("input", { name: "application", placeholder: "All" })),
    field("Format", select({ name: "format" }, FORMATS, "csv")),
  ];
  const status = () => {
    const rows = plural(summary.rows, "row");
    if (!form.isBusy) return summary.fileName && `Saved ${rows} as ${summary.fileName}.`;
    return summary.reachedMs === "0" ? "Exporting…" : `Exported ${rows}, up to ${time(summary.reachedMs)}…`;
  };
  const view = () => [
    h("h1", { tabindex: -1 }, "Ledger"),
    form.view(
      { class: "card stack" },
      h("p", {}, "The file has one row for each part of an incoming payment, and one for each outgoing payment."),
      h("div.fields", {}, fields),
      h("div.actions", {}, h("button.primary", { type: "submit" }, form.isBusy ? "Working…" : "Download")),
      h("p.muted", { role: "status" }, status()),
    ),
    summary.fileName && result(summary),
  ];
  return { title: "Ledger", view };
}

/**
 * @param {(name: string) => string} text
 * @param {Summary} summary
 * @param {AbortSignal} signal
 */
async function download(text, summary, signal) {
  const application = ownApplication() || text("application").trim();
  /** @type {"LEDGER_FORMAT_CSV" | "LEDGER_FORMAT_JSON_LINES"} */
  const format = text("format") === "csv" ? "LEDGER_FORMAT_CSV" : "LEDGER_FORMAT_JSON_LINES";
  const parts = [];
  let cursor = "";
  do {
    const page = await fetchPage(!cursor, () => get("ledger", { ...periodOf(text), application, format, cursor }));
    if (signal.aborted) throw new Error("The ledger was not saved, because you left its page.");
    parts.push(new Blob([page.text]));
    summary.add(page);
    cursor = page.next_cursor;
    redraw();
  } while (cursor);
  const words = ["ledger", application, text("from"), "to", text("to"), summary.gaps.length > 0 && "incomplete"];
  summary.fileName = `${words.filter(Boolean).join("-")}.${text("format")}`;
  saveFile(summary.fileName, parts);
}

/** @param {Summary} summary */
function result({ gaps, notes, isClosed, applications, frontNodes }) {
  return [
    gaps.map((gap) => h("p.verdict.bad", { role: "alert" }, "The ledger may be incomplete: ", foreign(gap), ".")),
    notes.map((note) => h("p.verdict.warn", {}, "Note: ", foreign(note), ".")),
    !isClosed && h("p.verdict.info", {}, "The period has not ended, so a later export can have more rows."),
    totalsCard("Application", applications),
    totalsCard("Front node", frontNodes),
  ];
}

/**
 * @param {string} group
 * @param {Totals} totals
 */
function totalsCard(group, totals) {
  const sorted = [...totals.values()].sort((one, other) => one.name.localeCompare(other.name));
  const rows = sorted.map(({ name, sums }) => {
    const cells = sums.map((sum) => h("td.number", {}, count(sum)));
    return h("tr", {}, h("td", {}, foreign(name)), cells);
  });
  const title = `Totals per ${group.toLowerCase()}, in msat`;
  return rows.length > 0 && card(title, null, table(title, [group, ...AMOUNTS.map(([, header]) => header)], rows));
}
