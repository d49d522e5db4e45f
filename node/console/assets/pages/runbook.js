// A runbook. The server has those of its own version, so they need no other host.

import { h } from "../dom.js";
import { Live } from "../live.js";
import { markdown } from "../markdown.js";
import { empty, loaded } from "../parts.js";

/** @import { Child } from "../dom.js" */
/** @import { Location, Page } from "../live.js" */

/**
 * @param {string} name
 * @param {Child} [label]
 */
export function runbookLink(name, label = name) {
  return h("a", { href: `#/runbooks/${name}` }, label);
}

/**
 * @param {Location} location
 * @returns {Page}
 */
export function runbookPage({ id, signal }) {
  /** @type {Live<string>} */
  const runbook = new Live(signal, 2_000, async (previous) => previous ?? load(id));
  /** @param {string} text */
  const content = (text) =>
    text ? h("div.stack.runbook", {}, markdown(text, link)) : empty("This version has no such runbook");
  const view = () => [
    h("h1", { tabindex: -1 }, `Runbook ${id}`),
    h("div.card", {}, loaded(runbook, content, { isCurrentWithoutQuorum: true })),
  ];
  return { title: id, view };
}

/**
 * Returns a runbook without its title, or an empty text. The checks that could not be made share one file.
 * @param {string} name
 */
async function load(name) {
  const response = await fetch("runbooks.txt");
  if (!response.ok) throw new Error("The server did not send the runbooks.");
  const files = (await response.text()).split("\f");
  /** @type {(parts: string[] | undefined, name: string) => string | undefined} */
  const named = (parts, name) => parts?.find((part) => part.startsWith(`${name}\n`))?.slice(name.length + 1);
  return named(files, name)?.replace(/^# .*/, "") ?? named(named(files, "unchecked")?.split("\n## "), name) ?? "";
}

/**
 * Links to another runbook. The server does not have the rest of the manual, so any other target is shown as its path.
 * @param {Child} label
 * @param {string} target
 */
function link(label, target) {
  const name = /^([\w-]+)\.md/.exec(target)?.[1];
  if (name) return runbookLink(name, label);
  const path = target.replace(/^\.\.\/\.\.\//, "").replace(/^\.\.\//, "deploy/");
  return target.startsWith("#") ? label : [label, h("span.muted", {}, ` (${path})`)];
}
