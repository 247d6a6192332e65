// A list that is followed and searched: what most pages begin with.

import { complain, follow, unavailable } from "./api.js";
import { count, el, empty, fill, redrawn } from "./dom.js";
import { emptyOrHidden, partlyHidden } from "./rights.js";

/**
 * Rows of the answer at `path`, drawn by `row` and found by what `told` says of them. `from` makes the rows of the
 * answer; `nothing` stands there when there are none; `noun` counts them, and `more` says something else of those
 * shown. `controls` filter by `keeps` and order by `order`; `wanted` is searched at first; `cards`: each row is one.
 * `reads` are the resources by which ACLs filter the rows. The element's `update()` calls `from` again.
 * @param {{path: string, signal: AbortSignal, row: Function, told: Function, from?: Function, nothing?: any, noun:
 * string, nouns?: string, placeholder?: string,
 *          wanted?: string, controls?: any[], keeps?: (row: any) => boolean, order?: (a: any, b: any) => number, more?:
 * (shown: any[]) => string, cards?: boolean, reads?: any[], fail?: any}} what
 */
export function listing({
  path,
  signal,
  row,
  told,
  from = (found) => found || [],
  nothing = "Nothing here yet.",
  noun,
  nouns = `${noun}s`,
  placeholder = `Search ${nouns}`,
  wanted = "",
  controls = [],
  keeps = () => true,
  order = () => 0,
  more = () => "",
  cards = false,
  reads = [],
  fail = complain,
}) {
  const search = el("input", { type: "search", "aria-label": `Search ${nouns}`, placeholder, value: wanted });
  const list = el("ul", { class: cards ? "cards" : "rows" }),
    holder = el("div"),
    total = el("p", { class: "soft", role: "status" });
  let rows = [],
    update = () => {};
  const draw = () => {
    const text = search.value.trim().toLowerCase();
    const shown = rows
      .filter((one) => keeps(one) && (!text || told(one).join(" ").toLowerCase().includes(text)))
      .sort(order);
    total.textContent =
      (shown.length === rows.length
        ? count(rows.length, noun, nouns)
        : `${shown.length.toLocaleString()} of ${count(rows.length, noun, nouns)}`) + more(shown);
    if (rows.length) total.append(partlyHidden(reads, nouns));
    else if (reads.length) total.textContent = "";
    if (!shown.length)
      return holder.replaceChildren(rows.length ? empty("No matches.") : emptyOrHidden(reads, nouns, nothing));
    if (!list.isConnected) holder.replaceChildren(list);
    redrawn(list, () => fill(list, shown, row));
  };
  const anew = () => {
    list.most = undefined;
    draw();
  };
  for (const control of [search, ...controls]) control.addEventListener("input", anew);
  follow(
    path,
    signal,
    (found) => {
      update = () => {
        rows = from(found);
        draw();
      };
      update();
    },
    {
      into: holder,
      what: nouns,
      fail: (error) => {
        if (error) update = () => {};
        if (error && fail !== complain) return holder.replaceChildren(fail(error));
        complain(error);
        if (error) holder.replaceChildren(unavailable(error, nouns));
        return undefined;
      },
    },
  );
  const box = el("div", {}, el("div", { class: "filters" }, search, controls), total, holder);
  return Object.assign(box, { update: () => update() });
}

/** A choice that filters by health, and whether it lets one pass. */
export function healthFilter() {
  const control = el(
    "select",
    { "aria-label": "Filter by health" },
    ["any health", "critical", "warning", "passing"].map((one) => el("option", { value: one }, one)),
  );
  return { control, fits: (health) => control.value === "any health" || control.value === health };
}

/** What stands in place of a list that the token may not see. */
export const hidden = (rule) => (error) =>
  error.status === 403 ? empty("To see this, your token needs ", el("code", {}, rule), ".") : empty(error.message);
