// The frame: routes, navigation, theme, token.

import { complain, json } from "./api.js";
import { el, empty, link, loading, plain, showCurrent } from "./dom.js";
import { openLogin, redeemCode } from "./login.js";
import { overview } from "./overview.js";
import { openPalette } from "./palette.js";
import { address, enc, namespacePart, place } from "./place.js";
import { findHome, showScope, updateNamespaces } from "./scope.js";
import { service } from "./service.js";
import { services } from "./services.js";
import { beginSession } from "./session.js";

// Each page is `(main, parts, signal)`: it fills `main` and keeps it fresh until `signal` aborts. Those that are not
// needed for a first look are fetched when somebody opens them.
const PAGES = new Map([
  ["overview", async () => overview],
  ["services", async () => (main, parts, signal) => (parts[0] ? service : services)(main, parts, signal)],
  ["map", async () => (await import("./map.js")).map],
  ["nodes", async () => (await import("./nodes.js")).nodes],
  ["kv", async () => (await import("./keys.js")).keys],
  ["intentions", async () => (await import("./intentions.js")).intentions],
  ["config", async () => (await import("./entries.js")).entries],
  ["acls", async () => (await import("./access.js")).access],
  ["gateways", async () => (await import("./gateways.js")).gateways],
  ["peers", async () => (await import("./peers.js")).peers],
  ["certificates", async () => (await import("./certificates.js")).certificates],
  ["queries", async () => (await import("./queries.js")).queries],
  ["events", async () => (await import("./events.js")).events],
  ["logs", async () => (await import("./logs.js")).logs],
  ["namespaces", async () => (await import("./namespaces.js")).namespaces],
  ["load", async () => (await import("./load.js")).load],
  ["snapshots", async () => (await import("./snapshots.js")).snapshots],
  ["oidc", async () => (await import("./login.js")).returned],
]);

const base = new URL(document.baseURI).pathname;
const main = document.getElementById("main");
let running = new AbortController();

function decoded(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}

// `services/web` and `dc1/services/web` both lead to a page: without a datacenter the agent's own is meant.
// `~shop/dc1/services/web` is in a namespace, as in Consul's UI: without one the token's is meant, and put into the
// address.
function route() {
  const path = location.pathname.slice(base.length),
    parts = path.split("/").map(decoded);
  const named = parts[0].startsWith("~") ? parts.shift().slice(1) : "";
  place.ns = place.enabled ? named || place.home : named === "default" ? "" : named;
  if (!named && namespacePart())
    history.replaceState(history.state, "", base + namespacePart() + path + location.search);
  place.dc = parts[0] && !PAGES.has(parts[0]) ? parts.shift() : place.own;
  return parts;
}

async function show(focus) {
  running.abort();
  running = new AbortController();
  const { signal } = running;
  place.unsaved = false;
  complain(null);
  const [section, ...rest] = route(),
    name = section || "overview",
    load = PAGES.get(name);
  for (const item of /** @type {NodeListOf<HTMLAnchorElement>} */ (document.querySelectorAll("nav a[data-page]"))) {
    item.href = address(item.dataset.page);
    if (item.dataset.page.split("/")[0] === name) item.setAttribute("aria-current", "page");
    else item.removeAttribute("aria-current");
  }
  showCurrent(document.querySelector(".bar nav"));
  /** @type {HTMLAnchorElement} */ (document.querySelector(".brand")).href = address("overview");
  showScope();
  document.title = [
    ...rest.filter(Boolean).map(plain),
    name,
    ...(namespacePart() ? [plain(place.ns)] : []),
    "lictor",
  ].join(" · ");
  main.replaceChildren();
  if (focus) {
    main.focus({ preventScroll: true });
    scrollTo(0, 0);
  }
  if (!load) return main.append(empty("Page not found. ", link("services", "Show all services")));
  const loaded = loading(main, "this page");
  try {
    const page = await load()
      .catch(() => {
        throw new Error("This page could not be loaded. Reload it once the agent responds.");
      })
      .finally(loaded);
    if (!signal.aborted) page(main, rest, signal);
  } catch (error) {
    if (!signal.aborted) complain(error);
  }
  return undefined;
}

const mayLeave = () => !place.unsaved || confirm("Leave this page without saving your changes?");
// Each entry of the browser's history knows its number, so that one can return to it from wherever the browser went.
let at = history.state?.at || 0,
  returning = false;
history.replaceState({ at }, "");

function open(href) {
  if (!mayLeave()) return;
  at += 1;
  history.pushState({ at }, "", new URL(href, document.baseURI));
  show(true);
}

// The browser has gone back or forward already when it says so.
addEventListener("popstate", (event) => {
  const now = event.state?.at || 0;
  if (returning) {
    returning = false;
    return;
  }
  if (now !== at && !mayLeave()) {
    returning = true;
    history.go(at - now);
    return;
  }
  at = now;
  show(true);
});

addEventListener("lictor-go", (event) => open(/** @type {CustomEvent} */ (event).detail));
document.addEventListener("click", (event) => {
  const anchor = /** @type {Element} */ (event.target).closest("a[data-link]");
  if (!anchor || event.metaKey || event.ctrlKey || event.shiftKey) return;
  event.preventDefault();
  open(anchor.getAttribute("href"));
});
addEventListener("beforeunload", (event) => {
  if (place.unsaved) event.preventDefault();
});

const root = document.documentElement;
root.dataset.theme = localStorage.getItem("lictor-theme") || "";
function changeTheme() {
  const dark = root.dataset.theme ? root.dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  root.dataset.theme = dark ? "light" : "dark";
  localStorage.setItem("lictor-theme", root.dataset.theme);
}
document.getElementById("theme").addEventListener("click", changeTheme);
document.getElementById("token").addEventListener("click", () => openLogin());
// An address that is only a fragment would lead away from here, to the base.
document.querySelector(".skip").addEventListener("click", (event) => {
  event.preventDefault();
  main.focus();
});

const acts = [
  ["Switch between light and dark", changeTheme],
  ["Log in, or show who is logged in", openLogin],
];
document.getElementById("find").addEventListener("click", () => openPalette(acts));
document.addEventListener("keydown", (event) => {
  const typing = /** @type {Element} */ (event.target).closest?.("input, textarea, select");
  const asks = (event.key === "k" && (event.ctrlKey || event.metaKey)) || (event.key === "/" && !typing);
  if (!asks) return;
  event.preventDefault();
  openPalette(acts);
});

function offerDatacenters(names) {
  if (names.length < 2) return;
  const choice = el(
    "select",
    {
      "aria-label": "Datacenter",
      onchange: () => {
        open(`${namespacePart()}${enc(choice.value)}/overview`);
        choice.value = place.dc;
      },
    },
    names.map((name) => el("option", { value: name, selected: name === place.dc }, name)),
  );
  document.querySelector(".tools").prepend(choice);
}

place.own = /** @type {HTMLMetaElement} */ (document.querySelector("meta[name=datacenter]")).content;
place.enabled = /** @type {HTMLMetaElement} */ (document.querySelector("meta[name=namespaces]")).content === "true";
const logIn = () => redeemCode().catch((error) => openLogin(error.message));
addEventListener("hashchange", logIn);
if (location.hash) await logIn();
beginSession(() => show(false));
// Another token starts in its own namespace, unless the reader had chosen one, or has text that belongs to this one.
addEventListener("lictor-token", async () => {
  const before = place.home;
  await findHome();
  if (place.home !== before && (place.ns || before) === before && !place.unsaved) {
    history.replaceState(
      history.state,
      "",
      base + location.pathname.slice(base.length).replace(/^~[^/]*\/?/, "") + location.search,
    );
    show(false);
  }
  if (place.enabled) updateNamespaces();
});
if (place.enabled)
  findHome().then(() => {
    show(false);
    updateNamespaces();
  });
else show(false);
json("GET", "/v1/catalog/datacenters").then(offerDatacenters, () => {});
