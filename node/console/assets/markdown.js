// Renders the part of Markdown that the runbooks use.

import { h } from "./dom.js";
import { table } from "./parts.js";

/** @import { Child } from "./dom.js" */

/** Matches a code block, a heading, a table, a list item with its indented lines, or a paragraph. */
const BLOCK =
  /^```.*\n(?<code>[^]*?)^```|^#+ (?<heading>.*)|(?<rows>(?:^\|.*\n?)+)|^(?<mark>\*|\d+\.) (?<item>.*(?:\n+ +.*)*)|^.+(?:\n(?![*|] |\d+\. |```).+)*/gm;

const INLINE = /(`[^`]+`|\*\*[^]+?\*\*|\*[^*\s][^*]*\*|\[(?:`[^`]+`|[^\]`])+\]\([^)]+\))/;

/**
 * @param {string} text
 * @param {(label: Child, target: string) => Child} link
 * @returns {Child}
 */
export function markdown(text, link) {
  /** @type {(text: string) => Child} */
  const inline = (text) =>
    text.split(INLINE).map((part, at) => {
      if (at % 2 === 0) return part;
      if (part.startsWith("`")) return h("code", {}, part.slice(1, -1));
      if (part.startsWith("**")) return h("strong", {}, inline(part.slice(2, -2)));
      if (part.startsWith("*")) return h("em", {}, inline(part.slice(1, -1)));
      const [label = "", target = ""] = part.slice(1, -1).split("](");
      return link(inline(label), target);
    });
  return [...text.matchAll(BLOCK)].map(({ 0: paragraph, groups: { code, heading, rows, mark, item } = {} }) => {
    if (code) return h("pre", {}, h("code", {}, code));
    if (heading) return h("h2", {}, inline(heading));
    if (mark && item) {
      const content = markdown(item.replace(new RegExp(`^ {1,${mark.length + 1}}`, "gm"), ""), link);
      return h("div.item", {}, h("span", {}, mark === "*" ? "•" : mark), h("div.stack", {}, content));
    }
    if (!rows) return h("p", {}, inline(paragraph));
    const lines = rows.trim().split("\n");
    const [header = [], , ...body] = lines.map((line) => line.split("|").slice(1, -1));
    const cells = body.map((row) => row.map((cell) => h("td", {}, inline(cell))));
    return table(
      header.join(),
      header.map((name) => h("th", { scope: "col" }, inline(name))),
      cells.map((row) => h("tr", {}, row)),
    );
  });
}
