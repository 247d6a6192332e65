// Why one service can or cannot call another: the agent's explanation, with what to do about each thing found.

import { json } from "./api.js";
import { command, el, link, quoted } from "./dom.js";
import { enc, namespaceFlag } from "./place.js";

const VERDICTS = {
  yes: ["good", "can call"],
  no: ["bad", "cannot call"],
  partly: ["warn", "can sometimes call"],
  unknown: ["warn", "may or may not be able to call"],
};
const SIGNS = {
  fault: ["critical", "blocks calls"],
  partial: ["warning", "blocks some calls"],
  hidden: ["warning", "not visible"],
  warning: ["warning", "warning"],
};

function finding(one) {
  const [status, word] = SIGNS[one.Level];
  return el(
    "li",
    {},
    el("span", { class: `state ${status}` }, word),
    el("span", { class: "name" }, one.Text),
    one.Advice ? el("p", { class: "advice" }, one.Advice) : null,
  );
}

/** The same question on the command line. */
export const commandOf = (source, destination) =>
  command(`lictor explain${namespaceFlag()} ${quoted(source)} ${quoted(destination)}`);

/** Asks the agent and returns what it says as an element; what the agent refuses is said as well. */
export async function why(source, destination, signal) {
  try {
    const found = await json("GET", `/v1/internal/ui/explain?source=${enc(source)}&destination=${enc(destination)}`, {
      signal,
    });
    const [kind, verb] = VERDICTS[found.Works],
      notes = found.Findings.filter((one) => one.Level === "note");
    const serious = found.Findings.filter((one) => one.Level !== "note");
    return el(
      "section",
      { class: "why" },
      el("p", { class: `note ${kind}` }, el("strong", {}, source), ` ${verb} `, el("strong", {}, destination), "."),
      serious.length ? el("ul", { class: "rows" }, serious.map(finding)) : null,
      notes.length
        ? el(
            "ul",
            { class: "notes soft" },
            notes.map((one) => el("li", {}, one.Text)),
          )
        : null,
      serious.some((one) => /intention|default-denies|permission/.test(one.Kind))
        ? el("p", {}, link(`intentions?source=${enc(source)}&destination=${enc(destination)}`, "Change the intention"))
        : null,
      commandOf(source, destination),
    );
  } catch (error) {
    if (signal?.aborted) return el("p");
    return el("p", { class: "note bad", role: "alert" }, error.message);
  }
}

/** A button that explains one call; `show` puts what is found where it belongs. */
export function whyButton(source, destination, show, signal) {
  const button = el(
    "button",
    {
      type: "button",
      class: "quiet",
      "aria-label": `Test connection from ${source} to ${destination}`,
      onclick: async () => {
        button.disabled = true;
        show(el("p", { class: "soft", role: "status" }, `Checking calls from ${source} to ${destination}…`));
        show(await why(source, destination, signal));
        button.disabled = false;
      },
    },
    "Test connection",
  );
  return button;
}
