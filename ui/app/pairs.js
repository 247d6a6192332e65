// What the map, the topology and the traffic tab have in common: pairs of services, their lines, and the period.

import { call } from "./api.js";
import { count, el, serviceLink, timeText } from "./dom.js";
import { qualified } from "./place.js";
import { callsOf, hasTraffic, healthyCount, isSleeping, percent, rateOf, severity, shareOf } from "./stats.js";

const PLAIN = "plain.callers",
  ELSEWHERE = "\0";
const PERIODS = {
  "1m": "Last minute",
  "5m": "Last 5 minutes",
  "15m": "Last 15 minutes",
  "1h": "Last hour",
  "6h": "Last 6 hours",
  "24h": "Last 24 hours",
};

export const edgeKey = (source, destination) => JSON.stringify([source, destination]);

/** The "Source" or "Destination" of a pair as `qualified` writes it; one of a peer or another datacenter is marked. */
export function endOf(pair, side) {
  const peer = pair[`${side}Peer`],
    datacenter = pair[`${side}Datacenter`],
    name = qualified(pair[side], pair[`${side}Namespace`]);
  if (pair[side] === PLAIN || !pair[side]) return `${ELSEWHERE}${pair[side] ? "callers without TLS" : "unknown"}`;
  return peer || datacenter ? `${ELSEWHERE}${name} (${peer ? `peer ${peer}` : datacenter})` : name;
}
export const isLocal = (end) => !end.startsWith(ELSEWHERE);
export const labelOf = (end) => (isLocal(end) ? end : end.slice(1));
export const endLink = (end, tab) => (isLocal(end) ? serviceLink(end, tab) : el("span", {}, labelOf(end)));

/** The calls of several pairs together. Percentiles cannot be added, so only a single pair keeps them. */
export function merged(rows) {
  if (rows.length < 2) return rows[0];
  const sum = { Requests: 0, Connections: 0, Errors: 0, Denied: 0, BytesSent: 0, BytesReceived: 0, Seconds: 0 };
  let rate = 0;
  for (const row of rows) {
    rate += rateOf(row);
    for (const field of Object.keys(sum)) sum[field] += row[field] || 0;
  }
  return { ...sum, Seconds: rate ? callsOf(sum) / rate : 0 };
}

/** What intentions decide, from a row that has `Allowed` and `HasPermissions`. */
export const verdictOf = (decision) => (decision.HasPermissions ? "partly" : decision.Allowed ? "allowed" : "denied");

/** The class and the width of a line. Calls that were made decide; without any, the intentions' verdict does. */
export function strokeOf(figures, verdict) {
  if (!hasTraffic(figures)) return { kind: verdict === "denied" ? "denied" : "idle", width: 1.25 };
  const level = severity(figures),
    isDenied = verdict === "denied" || shareOf(figures, "Denied") >= 0.5;
  return {
    kind: level !== "critical" && isDenied ? "denied" : level,
    width: Math.min(8, 1.5 + 2 * Math.log10(1 + rateOf(figures))),
  };
}

/** The part of a check's output that says what went wrong: errors are wrapped from the outside in. */
export const gist = (text) => (text.length <= 48 ? text : text.split(" Output: ")[0].split(": ").at(-1));

/**
 * How a service is doing, from its row in the catalog and that in the statistics; either may be missing.
 * `level` is "down", "critical", "warning", "passing" or "unknown"; `trouble` says why, unless it is one of the last
 * two.
 */
export function conditionOf(row, figures) {
  const all = row?.InstanceCount || 0,
    healthy = row ? healthyCount(row) : 0,
    missing = figures?.Missing?.length || 0;
  const health = isSleeping(row) ? "sleeping" : all ? `${healthy} of ${all} healthy` : "no instances",
    silent = missing ? `${missing} of ${count(figures.Proxies, "proxy", "proxies")} not reporting` : "";
  const [level, trouble] =
    all && !healthy
      ? ["down", "down"]
      : severity(figures) !== "passing"
        ? [severity(figures), `${percent(shareOf(figures))} errors`]
        : healthy < all
          ? ["warning", health]
          : row?.ChecksWarning || row?.ChecksCritical
            ? ["warning", "warning"]
            : [all ? "passing" : "unknown", ""];
  return { level, trouble, health, silent, reason: row?.Reason || "" };
}
export const RANK = { down: 0, critical: 1, warning: 2, passing: 3, unknown: 4 };
export const levelSign = (level) =>
  el("span", { class: `sign ${level === "down" ? "critical" : level}`, role: "img", "aria-label": level });

/** Keeps a choice in the page's address, so that it survives a reload and can be shared. */
export function remember(name, value) {
  const url = new URL(location.href);
  if (value) url.searchParams.set(name, value);
  else url.searchParams.delete(name);
  history.replaceState(history.state, "", url);
}
export const remembered = (name) => new URLSearchParams(location.search).get(name) || "";

/** The choice of the period, as `since` in the address. */
export function periodChoice(usual) {
  const control = el(
    "select",
    { "aria-label": "Period", oninput: () => remember("since", control.value) },
    Object.entries(PERIODS).map(([value, text]) => el("option", { value }, text)),
  );
  control.value = Object.hasOwn(PERIODS, remembered("since")) ? remembered("since") : usual;
  return control;
}

/** Pairs over a period, its start, and a sentence if the statistics cover less of it or ACLs hide some. */
export async function readPairs(since, query, signal) {
  const response = await call("GET", `/v1/traffic/pairs?since=${since}${query}`, { signal });
  const [start, end] = ["Start", "End"].map(
    (name) => new Date(response.headers.get(`X-Lictor-Traffic-${name}`) || NaN),
  );
  const isShort =
    end.getTime() - start.getTime() < 0.8 * parseInt(since, 10) * (since.endsWith("h") ? 3_600_000 : 60_000);
  return {
    pairs: (await response.json()) || [],
    start: start.getTime(),
    seconds: (end.getTime() - start.getTime()) / 1000,
    caveat: [
      isShort && `Statistics begin at ${timeText(start, false)}.`,
      response.headers.get("X-Consul-Results-Filtered-By-ACLs") === "true" && "ACLs hide some calls.",
    ]
      .filter(Boolean)
      .join(" "),
  };
}
