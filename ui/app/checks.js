// Checks as rows: what fails comes first and shows its output, what passes shows it on request.

import { el, empty, long, reason, state } from "./dom.js";
import { history } from "./history.js";

const RANK = { critical: 0, warning: 1, passing: 2 };
export const byHealth = (a, b) => (RANK[a.Status] ?? 1) - (RANK[b.Status] ?? 1);

/** What a check says; one that fails without a word says so. */
export function output(check, most = 400) {
  if (check.Status !== "passing")
    return check.Output ? long(check.Output, most) : reason("This check has not reported any output yet.");
  return check.Output && el("details", {}, el("summary", {}, "Output"), long(check.Output, most));
}

/** The worst check's name and output in one line; "" when all pass. Aliases only repeat what others say. */
export function explainHealth(list) {
  const rank = (check) => byHealth(check, {}) * 4 + (check.Type === "alias" ? 2 : 0) + (check.Output ? 0 : 1);
  const [worst] = (list || []).filter((check) => check.Status !== "passing").sort((a, b) => rank(a) - rank(b));
  return worst ? `${worst.Name || worst.CheckID}: ${worst.Output || "no output yet"}` : "";
}

/**
 * A list of checks; `more` adds to a row what the page knows of its check.
 * @param {any[]} list @param {(check: any) => any} [more]
 */
export function checks(list, more = () => null) {
  if (!list?.length) return empty("No checks.");
  return el(
    "ul",
    { class: "rows inner" },
    [...list]
      .sort(byHealth)
      .map((check) =>
        el(
          "li",
          {},
          state(check.Status),
          el("span", { class: "name" }, check.Name || check.CheckID),
          el(
            "span",
            { class: "soft" },
            check.Type,
            Number.parseFloat(check.Interval) ? ` every ${check.Interval}` : null,
          ),
          more(check),
          check.Notes ? el("p", { class: "advice" }, check.Notes) : null,
          history(check),
          output(check),
        ),
      ),
  );
}
