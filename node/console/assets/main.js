// The frame around the pages: the login state, the navigation and the banner.

import { ApiError, CODE, forgetToken, get, logIn, may, messageOf, post, session, token } from "./api.js";
import { focusSoon, h, mount, redraw } from "./dom.js";
import { Live } from "./live.js";
import { loginForm, loginView } from "./login.js";
import { addressesPage } from "./pages/addresses.js";
import { applicationsPage } from "./pages/applications.js";
import { backupPage } from "./pages/backup.js";
import { firewallPage } from "./pages/firewall.js";
import { frontNodesPage } from "./pages/front-nodes.js";
import { invoicePage } from "./pages/invoice.js";
import { invoicesPage } from "./pages/invoices.js";
import { ledgerPage } from "./pages/ledger.js";
import { offerPage } from "./pages/offer.js";
import { offersPage } from "./pages/offers.js";
import { overviewPage } from "./pages/overview.js";
import { paymentPage } from "./pages/payment.js";
import { paymentsPage } from "./pages/payments.js";
import { replicasPage } from "./pages/replicas.js";
import { runbookPage } from "./pages/runbook.js";
import { searchPage } from "./pages/search.js";
import { webhooksPage } from "./pages/webhooks.js";
import { badge, button, empty, foreign, loaded, notify } from "./parts.js";

/** @import { Location, Page } from "./live.js" */
/** @typedef {{ path: string, name: string, needs: string, orNeeds?: string, open: (location: Location) => Page }} Section */

/** @type {Section[]} */
const SECTIONS = [
  { path: "overview", name: "Overview", needs: "ConsoleService/GetOverview", open: overviewPage },
  {
    path: "invoices",
    name: "Invoices",
    needs: "InvoiceService/ListInvoices",
    open: (location) => (location.id ? invoicePage(location) : invoicesPage(location)),
  },
  {
    path: "offers",
    name: "Offers",
    needs: "OfferService/ListOffers",
    open: (location) => (location.id ? offerPage(location) : offersPage(location)),
  },
  { path: "addresses", name: "Addresses", needs: "AddressService/ListAddresses", open: addressesPage },
  {
    path: "payments",
    name: "Sending",
    needs: "SendingService/GetSendingStatus",
    open: (location) => (location.id ? paymentPage(location) : paymentsPage(location)),
  },
  {
    path: "search",
    name: "Search",
    needs: "SearchService/SearchInvoices",
    orNeeds: "SearchService/SearchPayments",
    open: searchPage,
  },
  { path: "applications", name: "Applications", needs: "ApplicationService/ListApplications", open: applicationsPage },
  { path: "ledger", name: "Ledger", needs: "LedgerService/ExportLedger", open: ledgerPage },
  { path: "front-nodes", name: "Front nodes", needs: "ConsoleService/GetOverview", open: frontNodesPage },
  { path: "replicas", name: "Replicas", needs: "ConsoleService/GetOverview", open: replicasPage },
  { path: "firewall", name: "Firewall", needs: "FirewallService/GetFirewallStatus", open: firewallPage },
  { path: "webhooks", name: "Webhooks", needs: "WebhookService/ListWebhooks", open: webhooksPage },
  { path: "backup", name: "Backup", needs: "ClusterService/SaveBackup", open: backupPage },
];

/** Every login can read the runbooks, which are not in the menu. @type {Section} */
const RUNBOOKS = { path: "runbooks", name: "Runbooks", needs: "", open: runbookPage };

/** @param {Section} section */
const isPermitted = ({ needs, orNeeds = needs }) => !needs || may(needs) || may(orNeeds);

const THEME_KEY = "mux-theme";

/** @type {{ path: string, id: string, page: Page, closer: AbortController } | null} */
let shown = null;
let needsLogin = false;

const login = loginForm(() => connection.refresh());

/** Logs in with the ticket of a link from `muxcli console`, after removing it from the address bar. */
async function useTicket() {
  const ticket = /^#login=(\w+)/.exec(location.hash)?.[1];
  if (!ticket) return;
  history.replaceState(null, "", location.pathname);
  try {
    await logIn(ticket);
    closePage();
  } catch (error) {
    // An old link must not end a session that is still valid.
    if (token() === null) login.error = messageOf(error);
    else notify(messageOf(error), "warn");
  }
}

async function loadSession() {
  await useTicket();
  const sent = token();
  if (needsLogin && sent === null) return null;
  try {
    const current = await get("session");
    // The user may have logged out or in during the request.
    if (token() !== sent) return null;
    // A login in another tab changes this one too.
    if (current.application !== session.current?.application) closePage();
    Object.assign(session, { current, receivedAt: Date.now() });
    needsLogin = false;
    if (!shown) openPage();
  } catch (error) {
    if (!(error instanceof ApiError && error.code === CODE.UNAUTHENTICATED)) throw error;
    if (token() !== sent) return null;
    if (sent !== null) login.error = messageOf(error);
    logOut();
  }
  return null;
}

/** Stops the page's updates, and closes a confirmation that belongs to it. */
function closePage() {
  shown?.closer.abort();
  shown = null;
  document.querySelector("dialog")?.close();
}

/** Ends the session on the server. If that fails, the page keeps its token, so that the user can try again. */
async function endSession() {
  try {
    await post("logout", {}, { idempotent: true });
  } catch (error) {
    if (!(error instanceof ApiError && error.code === CODE.UNAUTHENTICATED)) {
      return notify(`The session has not ended: ${messageOf(error)}`, "warn");
    }
  }
  logOut();
}

function logOut() {
  forgetToken();
  closePage();
  needsLogin = true;
  document.title = "Log in · Lightning multiplexer";
  redraw();
}

function openPage() {
  const [route = "", query] = location.hash.split("?");
  const [, path, id = ""] = route.split("/");
  const section = path ? [...SECTIONS, RUNBOOKS].find((one) => one.path === path) : SECTIONS.find(isPermitted);
  const [previous, closer] = [shown, new AbortController()];
  closePage();
  const page =
    section && isPermitted(section)
      ? section.open({ id, query: new URLSearchParams(query), signal: closer.signal })
      : refusal(section);
  shown = { path: section?.path ?? "", id, page, closer };
  document.title = `${page.title} · ${session.current?.cluster_name || "Lightning multiplexer"}`;
  // A changed filter keeps the focus on its control.
  if (previous && (previous.path !== shown.path || previous.id !== id)) focusSoon("h1");
  redraw();
  queueMicrotask(centerCurrentLink);
}

/** On a narrow screen, the menu scrolls sideways. */
function centerCurrentLink() {
  const link = document.querySelector("header nav [aria-current]");
  if (!link) return;
  const { left, width } = link.getBoundingClientRect();
  link.parentElement?.scrollBy(left + width / 2 - innerWidth / 2, 0);
}

/**
 * @param {Section | undefined} section
 * @returns {Page}
 */
function refusal(section) {
  const title = section?.name ?? "Not found";
  const content = section
    ? empty("Your login cannot view this page", `It needs a macaroon that permits ${section.needs}.`)
    : empty(
        "There is no page here that your login can view",
        "Choose one from the navigation, or log in with another macaroon.",
      );
  return { title, view: () => [h("h1", { tabindex: -1 }, title), h("div.card", {}, content)] };
}

function toggleTheme() {
  const root = document.documentElement;
  const isDark =
    (root.dataset.theme ?? (matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light")) === "dark";
  root.dataset.theme = isDark ? "light" : "dark";
  localStorage.setItem(THEME_KEY, root.dataset.theme);
}

function banner() {
  const [title, text] = connection.isStale
    ? ["No connection.", "The server does not respond, so this page shows what it last knew. The console keeps trying."]
    : [
        "No quorum.",
        `Replica ${session.current?.replica_id} cannot reach a majority. Its data may be stale, and changes will fail.`,
      ];
  const isShown = connection.isStale || !session.current?.quorum;
  return h("div.banners", { role: "alert" }, isShown && h("p.banner", {}, h("strong", {}, title), " ", text));
}

function view() {
  if (needsLogin) return loginView(login);
  if (!shown || !session.current)
    return h(
      "main.login",
      {},
      h(
        "div.card",
        {},
        loaded(connection, () => null),
      ),
    );
  const { cluster_name: name, network, replica_id: replica, application } = session.current;
  const links = SECTIONS.filter(isPermitted).map(({ path, name }) =>
    h("a", { href: `#/${path}`, "aria-current": path === shown?.path && "page" }, name),
  );
  return [
    h(
      "header",
      {},
      button("Skip to content", () => focusSoon("h1"), { class: "skip" }),
      h(
        "p.brand",
        {},
        h("img", { src: "icon.svg", alt: "", width: 26, height: 26 }),
        foreign(name || "Proxy"),
        network && badge("plain", network),
        application && badge("info", ["Application ", foreign(application)]),
      ),
      h(
        "div.actions",
        {},
        replica !== "0" && h("span.muted", { id: "served-by" }, `via replica ${replica}`),
        button("◐", toggleTheme, { class: "quiet", "aria-label": "Switch between light and dark" }),
        token() !== null && button("Log out", endSession, { class: "quiet" }),
      ),
      h("nav", { "aria-label": "Pages" }, links),
    ),
    banner(),
    h("main.stack", { key: `${shown.path}/${shown.id}` }, shown.page.view()),
  ];
}

const theme = localStorage.getItem(THEME_KEY);
if (theme) document.documentElement.dataset.theme = theme;

const connection = new Live(new AbortController().signal, 1_000, loadSession);
addEventListener("resize", redraw);
addEventListener("hashchange", () => {
  if (!location.hash.startsWith("#login=")) return shown && openPage();
  connection.refresh();
});
// Countdowns and the marks of stale data change without a response.
setInterval(redraw, 1_000);
mount(/** @type {Element} */ (document.getElementById("app")), view);
