// What is wrong, in one sentence for each service or node, the most harmful first.

import { count, el, link, reason, sign } from "./dom.js";
import { enc } from "./place.js";
import { health } from "./services.js";
import { callsOf, errorRateOf, healthyCount, percent, rateOf, severity, shareOf } from "./stats.js";

const UNITS = { day: 86_400, hour: 3600, minute: 60 };
const RANKS = ["server", "down", "failing", "node", "degraded"];
const SERVERS = "consul",
  MAX_NAMES = 3;

/** A duration in its largest unit. */
export function duration(seconds) {
  const unit = Object.keys(UNITS).find((name) => seconds >= UNITS[name] * (name === "minute" ? 1 : 2));
  return unit ? count(Math.floor(seconds / UNITS[unit]), unit) : "less than a minute";
}

const lasted = (seconds) => (seconds === undefined ? "" : `, for ${duration(seconds)}`);

function serviceProblem(row, figures, downFor) {
  const healthy = healthyCount(row);
  if (!healthy && row.ChecksCritical)
    return {
      kind: "down",
      status: "critical",
      text: `is down${lasted(downFor)}`,
      detail: row.Reason,
      harm: rateOf(figures),
    };
  if (severity(figures) !== "passing") {
    const noun = figures.Requests ? "request" : "connection";
    return {
      kind: "failing",
      status: severity(figures),
      harm: errorRateOf(figures),
      text: `fails ${percent(shareOf(figures))} of its ${noun}s`,
      detail: `${figures.Errors.toLocaleString()} of ${count(callsOf(figures), noun)} in the last ${figures.Seconds < 120 ? count(figures.Seconds, "second") : duration(figures.Seconds)}. ${row.Reason || ""}`,
    };
  }
  if (health(row) !== "passing") {
    const text =
      healthy < row.InstanceCount
        ? `has ${healthy} of ${row.InstanceCount} instances healthy`
        : `has ${row.ChecksCritical ? "a failing check" : "a warning"}`;
    return { kind: "degraded", status: "warning", text, detail: row.Reason };
  }
  return null;
}

/** One problem for all proxies that do not report, from the figures of services; null if there are none. */
export function silentProxies(traffic) {
  const silent = traffic.filter((one) => one?.Missing?.length),
    names = silent
      .slice(0, MAX_NAMES)
      .map((one) => one.Service)
      .join(", "),
    more = silent.length > MAX_NAMES ? ` and ${count(silent.length - MAX_NAMES, "more service")}` : "";
  if (!silent.length) return null;
  return {
    status: "unknown",
    text: `${count(silent.flatMap((one) => one.Missing).length, "proxy does", "proxies do")} not report`,
    detail: `Calls of ${names}${more} may be missing. Check that the proxies run, and that Envoys are 1.40 or newer.`,
  };
}

function nodeProblem(checks, downFor, isServer) {
  const worst =
    checks.find((one) => one.CheckID === "serfHealth") || checks.find((one) => one.Status === "critical") || checks[0];
  const isCritical = worst.Status === "critical";
  const text = { serfHealth: `is down${lasted(downFor)}`, _node_maintenance: "is in maintenance" }[worst.CheckID];
  return {
    kind: !isCritical ? "degraded" : isServer && worst.CheckID === "serfHealth" ? "server" : "node",
    status: isCritical ? "critical" : "warning",
    text: typeof text === "string" ? text : `has ${isCritical ? "a failing check" : "a warning"}`,
    detail: `${worst.Name}: ${worst.Output || worst.Notes || "no output yet"}`.slice(0, 600),
  };
}

/**
 * The problems of services and of the nodes with failing `checks`. `traffic` has the figures of services by name, and
 * `outages` the seconds for which services and nodes are known to be down, by their pages. Those of one
 * kind are ordered by their `harm`: the calls that fail each second.
 */
export function findProblems(services, checks, traffic, outages) {
  const servers = services.find((row) => row.Name === SERVERS)?.Nodes || [];
  const at = (section, name, find) => {
    const page = `${section}/${enc(name)}`,
      problem = find(outages.get(page));
    return problem ? [{ harm: 0, ...problem, name, page, isNode: section === "nodes" }] : [];
  };
  return [
    ...services.flatMap((row) =>
      at("services", row.Name, (downFor) => serviceProblem(row, traffic.get(row.Name), downFor)),
    ),
    ...[...Map.groupBy(checks, (check) => check.Node)].flatMap(([node, own]) =>
      at("nodes", node, (downFor) => nodeProblem(own, downFor, servers.includes(node))),
    ),
  ].sort(
    (a, b) =>
      a.status.localeCompare(b.status) ||
      RANKS.indexOf(a.kind) - RANKS.indexOf(b.kind) ||
      b.harm - a.harm ||
      a.name.localeCompare(b.name),
  );
}

/** The problems without that of the servers' own service, where it only repeats that a server is down. */
export const withoutRepeats = (problems) =>
  problems.filter((one) => one.isNode || one.name !== SERVERS || problems[0].kind !== "server");

export const problemRow = (problem) =>
  el(
    "li",
    { class: problem.status },
    sign(problem.status),
    el(
      "div",
      {},
      el(
        "p",
        { class: "headline" },
        problem.isNode && (problem.kind === "server" ? "Server " : "Node "),
        problem.page && [link(problem.page, problem.name), " "],
        problem.text,
      ),
      reason(problem.detail),
    ),
  );
