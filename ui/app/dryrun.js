// Before intentions or policies change: which of the calls that are happening would be denied.

import { put } from "./api.js";
import { count, el } from "./dom.js";
import { qualified, unqualified } from "./place.js";

const MAX_ROWS = 20;

/** The fields that name an intention, whose ends are given as `qualified` writes them. */
export function namesOf(source, destination) {
  const [SourceName, SourceNS] = unqualified(source),
    [DestinationName, DestinationNS] = unqualified(destination);
  return { SourceName, SourceNS: SourceNS || undefined, DestinationName, DestinationNS: DestinationNS || undefined };
}

const row = (pair) =>
  el(
    "li",
    {},
    el(
      "span",
      { class: "name" },
      qualified(pair.Source, pair.SourceNamespace),
      pair.SourcePeer && ` of peer ${pair.SourcePeer}`,
      " → ",
      qualified(pair.Destination, pair.DestinationNamespace),
    ),
    el(
      "span",
      { class: "number soft" },
      pair.Requests ? count(pair.Requests, "request") : count(pair.Connections, "connection"),
    ),
    el("p", { class: "reason" }, pair.Verdict === "denied" ? "Denied. " : "May be denied. ", pair.Reason),
  );

function ask(title, content, verb, signal) {
  const button = (text, value, more) =>
    el("button", { type: "button", onclick: () => dialog.close(value), ...more }, text);
  const dialog = el(
    "dialog",
    { class: "login wide", "aria-label": title },
    el("h2", {}, title),
    content,
    el(
      "p",
      { class: "actions" },
      button("Cancel", "", { class: "main", autofocus: true }),
      button(`${verb} anyway`, "yes", { class: "danger" }),
    ),
  );
  document.body.append(dialog);
  dialog.showModal();
  signal.addEventListener("abort", () => dialog.close());
  return new Promise((done) => {
    dialog.addEventListener("close", () => {
      dialog.remove();
      done(dialog.returnValue === "yes");
    });
  });
}

/**
 * Resolves to whether to make a `change`, given as for `/v1/traffic/dry-run`; asks if it would deny observed calls, or
 * if the dry run fails. Without statistics there is nothing to warn of, and an invalid change is refused when it is
 * made.
 */
export async function confirmChange(change, verb, signal) {
  const found = await put("/v1/traffic/dry-run?since=1h", change, "POST").catch((error) => error);
  if (signal.aborted) return false; // The datacenter or the namespace may be another by now.
  if (found instanceof Error) {
    return (
      [400, 404, 501].includes(/** @type {any} */ (found).status) ||
      ask("The effect on current calls is unknown", el("p", { class: "reason" }, found.message), verb, signal)
    );
  }
  if (!found?.length) return true;
  return ask(
    `This ${found.some((pair) => pair.Verdict === "denied") ? "would" : "may"} deny calls that are happening`,
    [
      el("p", { class: "soft" }, "Observed within the last hour:"),
      el("ul", { class: "rows" }, found.slice(0, MAX_ROWS).map(row)),
      found.length > MAX_ROWS && el("p", { class: "soft" }, `And ${count(found.length - MAX_ROWS, "more pair")}.`),
    ],
    verb,
    signal,
  );
}
