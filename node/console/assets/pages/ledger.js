// The Ledger page: shows the statement of a period, and downloads its ledger.

import { get, ownApplication } from "../api.js";
import { h, redraw } from "../dom.js";
import { fetchPage, periodFields, periodOf, saveFile } from "../export.js";
import { count, plural, time } from "../format.js";
import { Form, card, field, foreign, select, table } from "../parts.js";

/** @import { Message } from "../api.js" */
/** @import { Location, Page } from "../live.js" */
/** @typedef {{ name: string, sums: bigint[] }} Line */
/** @typedef {Map<string, Line>} Totals */

const AMOUNTS = /** @type {const} */ ([
  ["net_msat", "Net#"],
  ["received_msat", "Received#"],
  ["hint_fee_msat", "Hint fees#"],
  ["sent_msat", "Sent#"],
  ["routing_fee_msat", "Routing fees#"],
  ["lost_msat", "Lost#"],
]);

const STATEMENT_AMOUNTS = /** @type {const} */ ([
  ["opening_msat", "Opening#"],
  ["received_msat", "Received#"],
  ["hint_fee_msat", "Hint fees#"],
  ["sent_msat", "Sent#"],
  ["routing_fee_msat", "Routing fees#"],
  ["closing_msat", "Closing#"],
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
      if (!total.internal) addTotal(this.frontNodes, total.front_node_key, total.front_node || "Unknown", total);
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
  /** @type {Message<"Statement"> | null} */
  let statement = null;
  let wantsFile = false;
  const form = new Form(async (text) => {
    [summary, statement] = [new Summary(), null];
    if (wantsFile) await download(text, summary, signal);
    else statement = await get("statement", selectionOf(text));
  });
  /** @type {(label: string, isFile: boolean) => import("../dom.js").View} */
  const button = (label, isFile) => {
    const props = { type: "submit", onclick: () => void (wantsFile = form.isBusy ? wantsFile : isFile) };
    return h(isFile ? "button" : "button.primary", props, form.isBusy && wantsFile === isFile ? "Working…" : label);
  };
  const fields = [
    periodFields(),
    !ownApplication() && field("Application", h("input", { name: "application", placeholder: "All" })),
    field("Format", select({ name: "format" }, FORMATS, "csv")),
  ];
  const status = () => {
    const rows = plural(summary.rows, "row");
    if (!form.isBusy || !wantsFile) return summary.fileName && `Saved ${rows} as ${summary.fileName}.`;
    return summary.reachedMs === "0" ? "Exporting…" : `Exported ${rows}, up to ${time(summary.reachedMs)}…`;
  };
  const view = () => [
    h("h1", { tabindex: -1 }, "Ledger"),
    form.view(
      { class: "card stack" },
      h("p", {}, "The file has one row for each part of an incoming payment, and one for each outgoing payment."),
      h("div.fields", {}, fields),
      h("div.actions", {}, button("Show statement", false), button("Download", true)),
      h("p.muted", { role: "status" }, status()),
    ),
    statement && statementView(statement),
    summary.fileName && result(summary),
  ];
  return { title: "Ledger", view };
}

/** @param {(name: string) => string} text */
function selectionOf(text) {
  return { ...periodOf(text), application: ownApplication() || text("application").trim() };
}

/**
 * @param {(name: string) => string} text
 * @param {Summary} summary
 * @param {AbortSignal} signal
 */
async function download(text, summary, signal) {
  const selection = selectionOf(text);
  /** @type {"LEDGER_FORMAT_CSV" | "LEDGER_FORMAT_JSON_LINES"} */
  const format = text("format") === "csv" ? "LEDGER_FORMAT_CSV" : "LEDGER_FORMAT_JSON_LINES";
  const parts = [];
  let cursor = "";
  do {
    const page = await fetchPage(!cursor, () => get("ledger", { ...selection, format, cursor }));
    if (signal.aborted) throw new Error("The ledger was not saved, because you left its page.");
    parts.push(new Blob([page.text]));
    summary.add(page);
    cursor = page.next_cursor;
    redraw();
  } while (cursor);
  const period = [text("from"), "to", text("to")];
  const words = ["ledger", selection.application, ...period, summary.gaps.length > 0 && "incomplete"];
  summary.fileName = `${words.filter(Boolean).join("-")}.${text("format")}`;
  saveFile(summary.fileName, parts);
}

/** @param {Summary} summary */
function result({ gaps, notes, isClosed, applications, frontNodes }) {
  return [
    caveats(gaps, notes, isClosed),
    totalsCard("Totals", "Application", AMOUNTS, byName([...applications.values()])),
    totalsCard("Totals", "Front node", AMOUNTS, byName([...frontNodes.values()])),
  ];
}

/** @param {Message<"Statement">} statement */
function statementView({ applications, front_nodes: frontNodes, total, gaps, notes, closed }) {
  /** @type {(name: string, amounts: Message<"StatementLine">) => Line} */
  const line = (name, amounts) => ({ name, sums: STATEMENT_AMOUNTS.map(([amount]) => BigInt(amounts[amount])) });
  const all = total ? [line("All", total)] : [];
  const owners = applications.map((one) => line(one.application || "No application", one));
  const nodes = frontNodes.map((one) => line(one.front_node || "Unknown", one));
  return [
    caveats(gaps, notes, closed),
    totalsCard("Statement", "Application", STATEMENT_AMOUNTS, [...byName(owners), ...all]),
    totalsCard("Statement", "Front node", STATEMENT_AMOUNTS, [...byName(nodes), ...all]),
  ];
}

/**
 * @param {string[]} gaps
 * @param {string[]} notes
 * @param {boolean} isClosed
 */
function caveats(gaps, notes, isClosed) {
  return [
    gaps.map((gap) => h("p.verdict.bad", { role: "alert" }, "The ledger may be incomplete: ", foreign(gap), ".")),
    notes.map((note) => h("p.verdict.warn", {}, "Note: ", foreign(note), ".")),
    !isClosed && h("p.verdict.info", {}, "The period has not ended, so it can get more rows."),
  ];
}

/** @param {Line[]} lines */
function byName(lines) {
  return lines.sort((one, other) => one.name.localeCompare(other.name));
}

/**
 * @param {string} subject
 * @param {string} group
 * @param {readonly (readonly [string, string])[]} amounts
 * @param {Line[]} lines
 */
function totalsCard(subject, group, amounts, lines) {
  const rows = lines.map(({ name, sums }) => {
    const cells = sums.map((sum) => h("td.number", {}, count(sum)));
    return h("tr", {}, h("td", {}, foreign(name)), cells);
  });
  const title = `${subject} per ${group.toLowerCase()}, in msat`;
  return rows.length > 0 && card(title, null, table(title, [group, ...amounts.map(([, header]) => header)], rows));
}
