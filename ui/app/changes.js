// The servers' history of changes: what has happened lately, and since when services and nodes are down.

import { call } from "./api.js";
import { count, el, empty, link, redrawn, sign, timeText, when } from "./dom.js";
import { enc } from "./place.js";
import { emptyOrHidden } from "./rights.js";
import { poll } from "./stats.js";

const FIRST = 8,
  MORE = 50;
const LABELS = { health: "health", deployment: "deployment", config: "configuration", leader: "leader" };

const pageOf = (change) =>
  change.Service ? `services/${enc(change.Service)}` : change.Node && `nodes/${enc(change.Node)}`;

async function readChanges(query, signal) {
  const response = await call("GET", `/v1/traffic/changes?${query}`, { signal });
  const [start, end] = ["Start", "End"].map((name) => new Date(response.headers.get(`X-Lictor-Traffic-${name}`)));
  return { changes: await response.json(), start, end };
}

/**
 * Calls `render` with the seconds for which services and nodes have been down, by their pages. Returns a function that
 * asks again.
 */
export const followOutages = (signal, render) =>
  poll(
    signal,
    () => readChanges("ongoing", signal),
    (found) =>
      render(new Map(found?.changes.map((change) => [pageOf(change), (found.end - Date.parse(change.Time)) / 1000]))),
  );

function row(change) {
  const page = pageOf(change);
  return el(
    "li",
    {},
    el("span", { class: "soft" }, when(change.Time)),
    el("span", { class: "name" }, page ? link(page, change.Service || change.Node) : "cluster"),
    el("span", { class: "tag" }, change.Status && sign(change.Status), LABELS[change.Kind] || change.Kind),
    el(
      "p",
      { class: "reason" },
      change.Text,
      change.Omitted ? ` (and ${count(change.Omitted, "earlier change")})` : null,
    ),
  );
}

/** Keeps the recent changes in a box. Returns a function that asks again. */
export function recentChanges(box, signal) {
  let most = FIRST;
  const draw = ({ changes, start, end }) =>
    redrawn(box, () =>
      box.replaceChildren(
        changes.length
          ? el("ul", { class: "rows changes" }, changes.slice(0, most).map(row))
          : emptyOrHidden(["service", "node"], "changes", "Nothing has changed."),
        el(
          "p",
          { class: "actions" },
          changes.length > most &&
            el(
              "button",
              {
                type: "button",
                onclick: () => {
                  most += MORE;
                  draw({ changes, start, end });
                },
              },
              "Show earlier changes",
            ),
          el("span", { class: "soft" }, `Complete since ${timeText(start)}.`),
        ),
      ),
    );
  return poll(
    signal,
    () => readChanges("since=24h", signal),
    (found) =>
      found
        ? draw(found)
        : box.replaceChildren(empty("The servers' history of changes is switched off, or not available right now.")),
  );
}
