// How checks fared since the page was opened: the catalog keeps only what they say now.

import { el, sign, when } from "./dom.js";
import { place } from "./place.js";

const LIMIT = 12,
  seen = new Map();

/** Notes what a check says, and shows how it came there, once there is something to tell. */
export function history(check) {
  const key = `${place.dc}\n${check.Namespace}\n${check.Node}\n${check.CheckID}`,
    known = seen.get(key) || [];
  if (known.at(-1)?.status !== check.Status) {
    known.push({ status: check.Status, time: new Date() });
    if (known.length > LIMIT) known.shift();
    seen.set(key, known);
  }
  if (known.length < 2) return null;
  return el(
    "ol",
    { class: "history soft", "aria-label": "Since you opened this page" },
    known.map((one, at) => el("li", {}, sign(one.status), at ? when(one.time) : "before")),
  );
}
