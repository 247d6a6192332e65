// The list of services, searched by name, tag, kind and health.

import { choice, command, count, el, link, reason, state, tags } from "./dom.js";
import { healthFilter, listing } from "./listing.js";
import { enc, namespaceFlag } from "./place.js";
import { healthyCount, isSleeping, trends } from "./stats.js";

export const health = (row) => (row.ChecksCritical ? "critical" : row.ChecksWarning ? "warning" : "passing");
/** Sidecars are shown with the services that they stand beside. */
export const isShown = (row) => row.Kind !== "connect-proxy";

const KINDS = {
  "": "service",
  "mesh-gateway": "mesh gateway",
  "ingress-gateway": "ingress gateway",
  "api-gateway": "API gateway",
  "terminating-gateway": "terminating gateway",
};
const ORDERS = {
  "by name": () => 0,
  "unhealthy first": (a, b) => b.ChecksCritical - a.ChecksCritical || b.ChecksWarning - a.ChecksWarning,
  "most instances first": (a, b) => b.InstanceCount - a.InstanceCount,
};

function row(one, trend) {
  const all = one.ChecksPassing + one.ChecksWarning + one.ChecksCritical,
    healthy = healthyCount(one);
  const status =
    healthy && healthy < one.InstanceCount
      ? state("warning", `${healthy} of ${one.InstanceCount} healthy`)
      : state(isSleeping(one) ? "sleeping" : health(one));
  return el(
    "li",
    {},
    status,
    el(
      "span",
      { class: "line named" },
      el("span", { class: "name" }, link(`services/${enc(one.Name)}`, one.Name)),
      one.Kind ? el("span", { class: "tag strong" }, KINDS[one.Kind] || one.Kind) : null,
      one.ConnectedWithProxy ? el("span", { class: "tag strong" }, "in mesh") : null,
      tags(one.Tags?.slice(0, 12)),
    ),
    one.Kind || one.ConnectedWithProxy || one.ConnectedWithGateway ? trend(one.Name) : null,
    el("span", { class: "number soft column-wide" }, `${one.ChecksPassing}/${all} checks`),
    el("span", { class: "number soft column-wide" }, count(one.InstanceCount, "instance")),
    reason(one.Reason),
  );
}

export function services(main, parts, signal) {
  const status = healthFilter(),
    kind = choice("Filter by kind", [["any", "any kind"], ...Object.entries(KINDS)]),
    order = choice(
      "Order",
      Object.keys(ORDERS).map((name) => [name, name]),
    );
  const { trend, note } = trends(signal);
  main.append(
    el("h1", {}, "Services"),
    listing({
      path: "/v1/internal/ui/services?local&reasons",
      signal,
      reads: ["service", "node"],
      noun: "service",
      placeholder: "Search by name or tag",
      controls: [status.control, kind, order],
      from: (found) => (found || []).filter(isShown),
      nothing: [
        "No services yet. Register one and it appears here.",
        command(`lictor services register${namespaceFlag()} -name=web -port=8000`),
      ],
      told: (one) => [one.Name, ...(one.Tags || [])],
      keeps: (one) => status.fits(health(one)) && (kind.value === "any" || (one.Kind || "") === kind.value),
      order: (a, b) => ORDERS[order.value](a, b),
      row: (one) => row(one, trend),
    }),
    note,
  );
}
