// What `lictor check` finds on this agent, its host and its cluster, with the cure beside each problem.

import { json } from "./api.js";
import { el, loading, state, withCode } from "./dom.js";
import { place } from "./place.js";

/** For each answer the agent probes other members, so a page that stays open asks only now and then. */
const PAUSE_MS = 5 * 60_000;
const LIMIT = 100;

const told = ({ Subject: [first, ...rest], Text: text, Advice: advice }) => [
  el("span", { class: "name" }, `${first.toUpperCase()}${rest.join("")}: ${text}`),
  el("p", { class: "advice" }, withCode(advice)),
];

/** A row for each subject: a hundred sidecars without a proxy are one problem. */
const problem = ([first, ...more]) =>
  el(
    "li",
    {},
    state(first.Result === "fault" ? "critical" : "warning"),
    told(first),
    more.length
      ? el(
          "details",
          {},
          el("summary", {}, `${more.length} more like this`),
          el(
            "ul",
            { class: "rows inner" },
            more.slice(0, LIMIT).map((one) => el("li", {}, told(one))),
          ),
        )
      : null,
  );

/**
 * Shows the findings in a box that `place` puts on the page; it is told whether they are urgent. Who may not see them
 * sees nothing. Another datacenter's agents are not asked. Returns a function that asks again at once.
 * @param {AbortSignal} signal @param {(box: HTMLElement, urgent: boolean) => void} put
 */
export function checkup(signal, put) {
  if (place.dc && place.dc !== place.own) return () => {};
  const box = el("section");
  let timer = 0;
  const draw = ({ Healthy: healthy, Findings: findings }) => {
    const problems = findings.filter((one) => one.Result !== "ok").sort((a, b) => a.Result.localeCompare(b.Result));
    const again = el(
      "button",
      {
        type: "button",
        onclick: () => {
          again.disabled = true;
          again.textContent = "Checking…";
          ask();
        },
      },
      "Check again",
    );
    box.replaceChildren(
      ...(problems.length
        ? [
            el("h2", {}, "This agent and its cluster"),
            el("ul", { class: "rows" }, [...Map.groupBy(problems, (one) => one.Subject).values()].map(problem)),
            el("p", { class: "actions" }, again),
          ]
        : [
            el(
              "p",
              { class: "line" },
              state("passing", "healthy"),
              el(
                "span",
                { class: "soft" },
                `This agent, its host and the cluster have no problems. ${findings[0].Text}.`,
              ),
            ),
          ]),
    );
    put(box, !healthy);
  };
  const ask = async () => {
    clearTimeout(timer);
    if (document.hidden) return document.addEventListener("visibilitychange", ask, { once: true, signal });
    try {
      draw(await json("GET", "/v1/internal/ui/check", { signal }));
    } catch (error) {
      box.replaceChildren();
      if (signal.aborted || error.status === 403) return undefined;
    }
    timer = setTimeout(ask, PAUSE_MS);
    return undefined;
  };
  signal.addEventListener("abort", () => clearTimeout(timer));
  loading(box, "the state of this agent and its cluster");
  put(box, false);
  ask();
  return ask;
}
