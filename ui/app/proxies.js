// Whether proxies are up to date, in the words of `lictor connect status`.

import { json } from "./api.js";
import { count, el, fill, link, reason, redrawn, state, when } from "./dom.js";
import { enc } from "./place.js";
import { poll } from "./stats.js";

const MAX_NAMES = 3;

const affectsCalls = (row) => row.AdmitsDenied || row.ClosedPorts?.length > 0;
const severity = (row) => (affectsCalls(row) ? "critical" : row.State === "current" ? "passing" : "warning");
const worstFirst = (rows) => rows.toSorted((a, b) => Number(affectsCalls(b)) - Number(affectsCalls(a)));

const explain = ({ AdmitsDenied: admits, ClosedPorts: ports, IsDiverted: isDiverted, Reason: why }) =>
  [
    admits && "admits a denied call",
    ports?.length && `closed ${ports.length > 1 ? "ports" : "port"} ${ports.join(", ")}`,
    isDiverted && "callers avoid it",
    why,
  ]
    .filter(Boolean)
    .join("; ");

/** Calls `render(rows, total)` every few seconds. There are no rows while the servers cannot tell. */
export const pollProxies = (query, signal, render) =>
  poll(
    signal,
    () => json("GET", `/v1/connect/proxies?${query}`, { signal }),
    (found) => render(found?.Proxies || [], found?.Total || 0),
  );

export const proxyRow = (row) =>
  el(
    "li",
    {},
    state(severity(row), row.State),
    el("span", { class: "name" }, row.ID),
    el("span", { class: "soft" }, "on ", link(`nodes/${enc(row.Node)}`, row.Node), ", since ", when(row.Since)),
    reason(explain(row)),
  );

/** How many proxies of a service are current, and a row for each of the others. */
export function serviceProxies(name, signal) {
  const summary = el("p", { class: "soft" }),
    list = el("ul", { class: "rows" }),
    box = el("section", { class: "proxies", "aria-label": "Proxies", hidden: true }, summary, list);
  pollProxies(`outdated&service=${enc(name)}`, signal, (rows, total) => {
    box.hidden = !total;
    list.hidden = !rows.length;
    summary.textContent = `${(total - rows.length).toLocaleString()} of ${count(total, "proxy is", "proxies are")} current.`;
    redrawn(list, () => fill(list, worstFirst(rows), proxyRow));
  });
  return box;
}

/** One problem of the overview for all proxies that are not current; null if there are none. */
export function outdatedProxies(rows) {
  if (!rows.length) return null;
  const sorted = worstFirst(rows),
    [worst] = sorted,
    services = [...new Set(sorted.map((row) => row.Service))];
  return {
    status: severity(worst),
    text: [
      `${count(rows.length, "proxy is", "proxies are")} not current: `,
      services.slice(0, MAX_NAMES).map((name, at) => [at > 0 && ", ", link(`services/${enc(name)}`, name)]),
      services.length > MAX_NAMES && ` and ${count(services.length - MAX_NAMES, "more service")}`,
    ],
    detail: `${worst.ID} is ${worst.State}: ${explain(worst)}`,
  };
}
