// The demo's controls, which its load balancer adds to the console's page.

import { h, mount, redraw } from "/console/dom.js";
import { Live } from "/console/live.js";
import { button, notify } from "/console/parts.js";

/** @typedef {{ traffic: boolean, receiver: boolean, replicas: { id: number, running: boolean }[] }} DemoState */

/** @type {Live<DemoState>} */
const state = new Live(new AbortController().signal, 1_000, async () => (await fetch("/demo/state")).json());

/** @param {object | string} action */
async function act(action) {
  const headers = { "Content-Type": "application/json" };
  const response = await fetch("/demo/action", { method: "POST", headers, body: JSON.stringify(action) });
  if (!response.ok) notify(`Demo: ${await response.text()}.`, "warn");
  await state.refresh();
}

/**
 * @param {string} label
 * @param {"traffic" | "receiver"} name
 */
function toggle(label, name) {
  const checked = state.data?.[name];
  return h(
    "label.check",
    {},
    h("input", { type: "checkbox", role: "switch", checked, onchange: () => act({ [name]: !checked }) }),
    label,
  );
}

function view() {
  if (!state.data) return null;
  const hash = /^#\/invoices\/([0-9a-f]{64})$/.exec(location.hash)?.[1];
  return [
    h("strong", {}, "Demo"),
    hash && button("Pay this invoice", () => act({ pay: { hash } }), { key: "pay", class: "primary" }),
    toggle("Traffic with a jamming peer", "traffic"),
    state.data.replicas.map(({ id, running }) =>
      button(`${running ? "Kill" : "Start"} replica ${id}`, () => act(running ? { kill: id } : { start: id }), {
        key: id,
      }),
    ),
    state.data.replicas.filter(({ running }) => running).length > 1 &&
      button("Lose the quorum", () => act("lose_quorum"), { key: "quorum" }),
    toggle("Webhook receiver up", "receiver"),
  ];
}

const bar = Object.assign(document.createElement("aside"), { id: "demo", ariaLabel: "Demo controls" });
document.body.prepend(bar);
addEventListener("hashchange", redraw);
mount(bar, view);
