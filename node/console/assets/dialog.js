// A modal form. The browser's <dialog> keeps the focus inside it, and returns the focus afterwards.

import { h, mount } from "./dom.js";
import { Form, button } from "./parts.js";

/** @import { Child } from "./dom.js" */

/**
 * Opens a dialog. It closes when `submit` succeeds. After an error it stays open, with everything that was typed.
 * @param {{ title: string, content: () => Child, action: string, isDangerous?: boolean }} options
 * @param {(text: (name: string) => string) => Promise<unknown>} submit
 */
export function openDialog({ title, content, action, isDangerous = false }, submit) {
  const dialog = document.body.appendChild(document.createElement("dialog"));
  const form = new Form((text) => submit(text).then(() => dialog.close()));
  const unmount = mount(dialog, () =>
    form.view(
      {},
      h("h2", { id: "dialog-title" }, title),
      h("div.stack", {}, content()),
      h(
        "div.actions",
        {},
        button("Close", () => dialog.close(), { disabled: form.isBusy }),
        h(isDangerous ? "button.danger" : "button.primary", { type: "submit" }, form.isBusy ? "Working…" : action),
      ),
    ),
  );
  dialog.setAttribute("aria-labelledby", "dialog-title");
  dialog.oncancel = () => !form.isBusy;
  dialog.onclose = () => {
    unmount();
    dialog.remove();
  };
  dialog.showModal();
}
