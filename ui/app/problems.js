// What is wrong, in one sentence for each service or node, the worst first.

import { count, el, link, reason, sign } from "./dom.js";
import { enc } from "./place.js";
import { health } from "./services.js";
import { callsOf, healthyCount, percent, severity, shareOf } from "./stats.js";

const UNITS = { day: 86_400, hour: 3600, minute: 60 };
const RANKS = ["down", "failing", "node", "degraded", "missing"];

/** A duration in its largest unit. */
export function duration(seconds) {
  const unit = Object.keys(UNITS).find((name) => seconds >= UNITS[name] * (name === "minute" ? 1 : 2));
  return unit ? count(Math.floor(seconds / UNITS[unit]), unit) : "less than a minute";
}

const lasted = (seconds) => (seconds === undefined ? "" : `, for ${duration(seconds)}`);

function serviceProblem(row, figures, downFor) {
  const healthy = healthyCount(row),
    missing = figures?.Missing || [];
  if (!healthy && row.ChecksCritical)
    return { kind: "down", status: "critical", text: `is down${lasted(downFor)}`, detail: row.Reason };
  if (severity(figures) !== "passing") {
    const noun = figures.Requests ? "request" : "connection";
    return {
      kind: "failing",
      status: severity(figures),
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
  if (!missing.length) return null;
  return {
    kind: "missing",
    status: "warning",
    text: `has no traffic reports from ${missing.length} of ${count(figures.Proxies, "proxy", "proxies")}`,
    detail:
      missing
        .slice(0, 8)
        .map((one) => `${one.ID} on ${one.Node}`)
        .join(", ") + (missing.length > 8 ? ", …" : ""),
  };
}

function nodeProblem(checks, downFor) {
  const worst =
    checks.find((one) => one.CheckID === "serfHealth") || checks.find((one) => one.Status === "critical") || checks[0];
  const isCritical = worst.Status === "critical";
  const text = { serfHealth: `is down${lasted(downFor)}`, _node_maintenance: "is in maintenance" }[worst.CheckID];
  return {
    kind: isCritical ? "node" : "degraded",
    status: isCritical ? "critical" : "warning",
    text: typeof text === "string" ? text : `has ${isCritical ? "a failing check" : "a warning"}`,
    detail: `${worst.Name}: ${worst.Output || worst.Notes || "no output yet"}`.slice(0, 600),
  };
}

/**
 * The problems of services and of the nodes with failing `checks`. `traffic` has the figures of services by name, and
 * `outages` the seconds for which services and nodes are known to be down, by their pages.
 */
export function findProblems(services, checks, traffic, outages) {
  const at = (section, name, find) => {
    const page = `${section}/${enc(name)}`,
      problem = find(outages.get(page));
    return problem ? [{ ...problem, name, page, isNode: section === "nodes" }] : [];
  };
  return [
    ...services.flatMap((row) =>
      at("services", row.Name, (downFor) => serviceProblem(row, traffic.get(row.Name), downFor)),
    ),
    ...[...Map.groupBy(checks, (check) => check.Node)].flatMap(([node, own]) =>
      at("nodes", node, (downFor) => nodeProblem(own, downFor)),
    ),
  ].sort(
    (a, b) =>
      a.status.localeCompare(b.status) || RANKS.indexOf(a.kind) - RANKS.indexOf(b.kind) || a.name.localeCompare(b.name),
  );
}

export const problemRow = (problem) =>
  el(
    "li",
    { class: problem.status },
    sign(problem.status),
    el(
      "div",
      {},
      el("p", { class: "headline" }, problem.isNode && "Node ", link(problem.page, problem.name), ` ${problem.text}`),
      reason(problem.detail),
    ),
  );
