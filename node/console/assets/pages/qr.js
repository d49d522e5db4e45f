// The QR code of an invoice or an offer, and the panel that replaces it.

import { h } from "../dom.js";

/**
 * @param {string[]} rows
 * @param {string} subject
 */
export function qrCode(rows, subject) {
  const runs = rows.flatMap((row, y) =>
    [...row.matchAll(/1+/g)].map((run) => `M${run.index} ${y}h${run[0].length}v1h-${run[0].length}z`),
  );
  // Scanners need a light margin of four modules.
  const viewBox = `-4 -4 ${rows.length + 8} ${rows.length + 8}`;
  return h(
    "svg.qr",
    { viewBox, role: "img", "aria-label": `QR code of the ${subject}` },
    h("path", { d: runs.join("") }),
  );
}

/** @param {string[]} outcome */
export function qrPlaceholder([tone, sign, title, text]) {
  return h(
    `div.outcome.${tone}`,
    {},
    h("p.sign", { "aria-hidden": "true" }, sign),
    h("p.title", {}, title),
    h("p", {}, text),
  );
}
