// The command palette: type a few letters of a page, a service, a node or an act, and Enter opens it.

import { json } from "./api.js";
import { el, fill } from "./dom.js";
import { enc, encPath, go, place } from "./place.js";

/** The pages of the navigation, and what lies below them. */
const pages = () => [
  ...[.../** @type {NodeListOf<HTMLElement>} */ (document.querySelectorAll("nav a[data-page]"))].map((item) => [
    item.textContent,
    item.dataset.page,
  ]),
  ["Policies", "acls/policies"],
  ["Roles", "acls/roles"],
  ["Auth methods", "acls/auth-methods"],
];
const LIMIT = 50;

/** Names that begin with the text come first, then those that contain it. */
function matching(items, text) {
  const wanted = text.trim().toLowerCase();
  const found = items.map((item) => [item.name.toLowerCase().indexOf(wanted), item]).filter(([at]) => at >= 0);
  return found
    .sort(([a], [b]) => Math.min(a, 1) - Math.min(b, 1))
    .slice(0, LIMIT)
    .map(([, item]) => item);
}

/** Opens a dialog that searches items of `{ name, kind, run }`, and returns a function that replaces them. */
export function openChooser(label, placeholder, items, onInput = (text) => {}) {
  if (document.querySelector("dialog.palette")) return () => {};
  const list = el("ul", { role: "listbox", id: "palette-list", "aria-label": "Results" });
  const input = el("input", {
    role: "combobox",
    "aria-expanded": "true",
    "aria-controls": "palette-list",
    autocomplete: "off",
    "aria-label": label,
    placeholder,
    spellcheck: false,
  });
  const dialog = el("dialog", { class: "palette", "aria-label": label }, input, list);
  let shown = [],
    at = 0;
  const mark = () =>
    [...list.children].forEach((row, number) => {
      row.setAttribute("aria-selected", String(number === at));
      if (number !== at) return;
      input.setAttribute("aria-activedescendant", row.id);
      row.scrollIntoView({ block: "nearest" });
    });
  const choose = (item) => {
    dialog.close();
    item?.run();
  };
  const draw = () => {
    shown = matching(items, input.value);
    at = 0;
    list.known = null;
    let number = 0;
    fill(list, shown, (item) =>
      el(
        "li",
        { role: "option", id: `palette-${number++}`, onclick: () => choose(item) },
        el("span", { class: "name" }, item.name),
        el("span", { class: "soft" }, item.kind),
      ),
    );
    if (!shown.length) list.append(el("li", { class: "soft" }, "No matches."));
    mark();
  };
  input.addEventListener("input", () => {
    draw();
    onInput(input.value);
  });
  input.addEventListener("keydown", (event) => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (event.key === "Enter") {
      event.preventDefault();
      choose(shown[at]);
    }
    if (!step || !shown.length) return;
    event.preventDefault();
    at = (at + step + shown.length) % shown.length;
    mark();
  });
  dialog.addEventListener("close", () => dialog.remove());
  dialog.addEventListener("click", (event) => {
    if (event.target === dialog) dialog.close();
  });
  document.body.append(dialog);
  dialog.showModal();
  draw();
  return (others) => {
    if (!dialog.open || JSON.stringify(others) === JSON.stringify(items)) return;
    items = others;
    draw();
  };
}

/** Opens the palette; `acts` are pairs of a name and what to do. */
export function openPalette(acts) {
  if (document.querySelector("dialog.palette")) return;
  let items = [
    ...pages().map(([name, page]) => ({ name, kind: "page", run: () => go(page) })),
    ...acts.map(([name, run]) => ({ name, kind: "action", run })),
  ];
  // Keys may be millions, so only the folder that is being typed is listed.
  const listed = new Set(),
    findKeys = (text) => {
      const folder = text.slice(0, text.lastIndexOf("/") + 1).trim();
      if (listed.has(folder)) return;
      listed.add(folder);
      json("GET", `/v1/kv/${encPath(folder)}?keys&separator=/`)
        .then((keys) => keys.filter((key) => key !== folder))
        .then(add("key", (key) => go(`kv/${encPath(key)}${key.endsWith("/") ? "" : "/edit"}`)))
        .catch(() => {});
    };
  const show = openChooser("Go to", "A page, service, node, key or action", items, findKeys);
  const add = (kind, open) => (names) => {
    items = [...items, ...names.map((name) => ({ name, kind, run: () => open(name) }))];
    show(items);
  };
  if (place.enabled)
    json("GET", "/v1/namespaces")
      .then((rows) => rows.map((row) => row.Name))
      .then(add("namespace", (name) => go("overview", name)))
      .catch(() => {});
  json("GET", "/v1/catalog/services")
    .then(Object.keys)
    .then(add("service", (name) => go(`services/${enc(name)}`)))
    .catch(() => {});
  json("GET", "/v1/catalog/nodes")
    .then((rows) => rows.map((row) => row.Node))
    .then(add("node", (name) => go(`nodes/${enc(name)}`)))
    .catch(() => {});
}
