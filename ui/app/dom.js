// Small helpers. Everything that comes from the cluster goes in as text, never as markup.

import { address, enc, unqualified } from "./place.js";

// Marks that turn the direction of what follows them: shown by number, so that a name cannot pose as another.
const TURNS = /[\u202a-\u202e\u2066-\u2069]/g;
/** Text of others, as it may stand beside ours. */
export const plain = (text) =>
  String(text).replace(TURNS, (mark) => `⟨U+${mark.charCodeAt(0).toString(16).toUpperCase()}⟩`);
const short = (text, most) => (text.length > most ? `${text.slice(0, most)}…` : text);

/**
 * An element. Attributes named `on…` are listeners; children may be nested lists, and nothing (null, false) is left
 * out.
 * @param {string} name @param {Record<string, any>} [attributes] @param {...any} children @returns {any}
 */
export function el(name, attributes = {}, ...children) {
  const node = document.createElement(name);
  for (const [key, value] of Object.entries(attributes)) {
    if (value === undefined || value === null || value === false) continue;
    if (key.startsWith("on")) node.addEventListener(key.slice(2), value);
    else if (key === "class") node.className = value;
    else if (key in node && key !== "list" && typeof value !== "string") node[key] = value;
    else node.setAttribute(key, value === true ? "" : value);
  }
  for (const child of children.flat(Infinity)) {
    if (child === undefined || child === null || child === false) continue;
    node.append(child instanceof Node ? child : document.createTextNode(plain(child)));
  }
  return node;
}

export const link = (page, ...children) => linkIn(undefined, page, ...children);
/** A link to a page in a namespace. */
export const linkIn = (ns, page, ...children) => el("a", { href: address(page, ns), "data-link": true }, ...children);
/** A link to a service, given as `qualified` writes it, or to one of its tabs. */
export function serviceLink(service, tab = "") {
  const [name, ns] = unqualified(service);
  return linkIn(ns, `services/${enc(name)}${tab && `/${tab}`}`, service);
}
export const state = (status, text) => el("span", { class: `state ${status}` }, text || status);
/** The same in one character, for where there is no room for a word. */
export const sign = (status) => el("span", { class: `sign ${status}`, role: "img", "aria-label": status });
export const empty = (...text) => el("div", { class: "empty" }, ...text);
/** Why something is not passing, beside the sign or word that says so. */
export const reason = (text) => (text ? el("p", { class: "reason", title: plain(text) }, text) : null);

/** Text with its commands and settings between backticks. */
export const withCode = (text) => text.split("`").map((part, at) => (at % 2 ? el("code", {}, part) : part));

/**
 * Says in a box what is being read for it. Returns a function that takes this back, or says instead why nothing comes.
 */
export function loading(box, what) {
  const hint = el("p", { class: "loading" }, `Loading ${what}…`);
  box.append(hint);
  return (reason = undefined) => {
    if (reason) hint.textContent = reason;
    else hint.remove();
  };
}
export const worst = (checks) =>
  ["critical", "warning"].find((s) => (checks || []).some((c) => c.Status === s)) || "passing";
/** The status of an instance: one that is stopped until its next call passes its checks. */
export const instanceStatus = (checks) =>
  worst(checks) === "passing" && checks?.some((c) => c.Type === "sleeping") ? "sleeping" : worst(checks);
export const count = (number, one, many = `${one}s`) => `${number.toLocaleString()} ${number === 1 ? one : many}`;
export const tags = (list) =>
  (list || []).map((tag) => el("span", { class: "tag", title: plain(tag) }, short(tag, 80)));
export const pairs = (object) =>
  el(
    "dl",
    {},
    Object.entries(object)
      .filter(([, value]) => value !== undefined && value !== "")
      .map(([key, value]) => [el("dt", {}, key), el("dd", {}, value)]),
  );

/** The named ports of a service in one line. @param {{Name: string, Port: number}[]} [named] */
export const ports = (named) => (named || []).map((one) => `${one.Name} ${one.Port}`).join(", ");

/** A place for what came of an act, and the function that says it there; `kind` is "good", "bad", "warn" or "". */
export function notice() {
  const box = el("div", { role: "status" });
  const say = (text, kind = "", ...more) =>
    box.replaceChildren(text ? el("p", { class: `note ${kind}` }, text, more) : "");
  return [box, say];
}

const marked = (element) =>
  element.dataset.key || element.getAttribute("href") || element.getAttribute("aria-label") || element.textContent;

/**
 * Draws a part of the page anew, and gives the keyboard back its place in it: what has the same key, address or words.
 */
export function redrawn(box, draw) {
  const held = /** @type {HTMLElement} */ (document.activeElement),
    key = box.contains(held) ? marked(held) : "";
  draw();
  if (key && !box.contains(document.activeElement))
    [...box.querySelectorAll(held.tagName)].find((one) => marked(one) === key)?.focus({ preventScroll: true });
}

/** Scrolls a row of links, where it is too long for the screen, to the one of the current page. */
export function showCurrent(nav) {
  const current = nav.querySelector("a[aria-current]");
  if (current) nav.scrollTo({ left: current.offsetLeft - nav.offsetLeft - 40 });
}

const twoDigits = (numbers) => numbers.map((number) => String(number).padStart(2, "0"));

/** The reader's time of day, on the 24-hour clock. */
export function clock(moment, hasSeconds = true) {
  const date = new Date(moment);
  return twoDigits([date.getHours(), date.getMinutes(), ...(hasSeconds ? [date.getSeconds()] : [])]).join(":");
}

/** The same, after the date unless that is today. */
export function timeText(moment, hasSeconds = true) {
  const date = new Date(moment),
    day = twoDigits([date.getFullYear(), date.getMonth() + 1, date.getDate()]).join("-");
  return (date.toDateString() === new Date().toDateString() ? "" : `${day} `) + clock(date, hasSeconds);
}

/** A moment in the reader's time; UTC on hover. */
export function when(moment) {
  const utc = new Date(moment).toISOString();
  return el("time", { datetime: utc, title: utc }, timeText(moment));
}

/** A choice among `options`, which are pairs of a value and its text. */
export const choice = (label, options) =>
  el(
    "select",
    { "aria-label": label },
    options.map(([value, text]) => el("option", { value }, text)),
  );

/** Text of any length: its beginning, and the rest when it is asked for. */
export function long(text, most = 2000) {
  const box = el("pre", { tabIndex: text.length > 400 ? 0 : undefined }, short(text, most));
  if (text.length <= most) return box;
  const more = el(
    "button",
    {
      type: "button",
      onclick: () => {
        box.textContent = plain(text);
        more.remove();
      },
    },
    `Show all ${text.length.toLocaleString()} characters`,
  );
  return [box, more];
}

/** A command to type instead, with a button that copies it. */
export function command(text) {
  const copy = el(
    "button",
    {
      type: "button",
      onclick: async () => {
        await navigator.clipboard?.writeText(text);
        copy.textContent = navigator.clipboard ? "Copied" : "Select it to copy";
      },
    },
    "Copy",
  );
  return el("p", { class: "command" }, el("code", {}, text), copy);
}

/** A word as a shell takes it. */
export const quoted = (word) => (/^[\w.,:/@%+=-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

const FIRST = 100;

/**
 * Shows rows in a list: at first those of a window, more when the reader comes near the end. Rows that did not change
 * keep their elements, so that focus and selection live through updates.
 */
export function fill(list, rows, make) {
  list.end ??= new IntersectionObserver(
    (seen) => {
      if (!seen.some((one) => one.isIntersecting)) return;
      list.most += FIRST;
      list.redraw();
    },
    { rootMargin: "600px" },
  );
  const { end } = list;
  list.most ??= FIRST;
  list.redraw = () => {
    const known = list.known || new Map(),
      drawn = new Map();
    const wanted = rows.slice(0, list.most).map((row, at) => {
      let key = JSON.stringify(row);
      if (drawn.has(key)) key += at;
      drawn.set(key, known.get(key) || make(row));
      return drawn.get(key);
    });
    list.known = drawn;
    const kept = new Set(wanted);
    for (const child of [...list.children]) if (!kept.has(child)) child.remove();
    let at = list.firstElementChild;
    for (const child of wanted) {
      if (child === at) at = at.nextElementSibling;
      else list.insertBefore(child, at);
    }
    end.disconnect();
    if (rows.length > wanted.length) end.observe(list.lastElementChild);
  };
  list.redraw();
}
