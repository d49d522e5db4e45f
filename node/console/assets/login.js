// The login form.

import { logIn } from "./api.js";
import { h } from "./dom.js";
import { parseMacaroon, readMacaroon } from "./input.js";
import { Form, field } from "./parts.js";

/** @param {() => Promise<unknown>} onLogin */
export function loginForm(onLogin) {
  return new Form(async (text, data) => {
    const [file, pasted] = [data.get("file"), text("macaroon").trim()];
    if (pasted) await logIn(parseMacaroon(pasted));
    else if (file instanceof File && file.name) await logIn(await readMacaroon(file));
    else throw new Error("Choose a macaroon file, or paste a macaroon.");
    await onLogin();
  });
}

/** @param {Form} form */
export function loginView(form) {
  return h(
    "main.login",
    { key: "login" },
    form.view(
      { class: "card stack" },
      h("img", { src: "icon.svg", alt: "", width: 40, height: 40 }),
      h("h1", { tabindex: -1 }, "Log in"),
      h(
        "p.muted",
        {},
        "Run ",
        h("code", {}, "muxcli console"),
        " for a link, or use a macaroon here. You get its permissions.",
      ),
      field("Macaroon file", h("input", { type: "file", name: "file" })),
      field(
        "Or paste a macaroon",
        h("input", { type: "password", name: "macaroon", autocomplete: "off" }),
        "In hexadecimal or Base64.",
      ),
      h("button.primary", { type: "submit" }, "Log in"),
    ),
  );
}
