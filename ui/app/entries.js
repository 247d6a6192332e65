// Configuration entries: all of them, and the way to a new one. `entry.js` edits one.

import { el, link, linkIn } from "./dom.js";
import { ONLY_NAMES, entry } from "./entry.js";
import { listing } from "./listing.js";
import { DEFAULT, enc, go, place } from "./place.js";

const KINDS = [
  "service-defaults",
  "service-resolver",
  "service-router",
  "service-splitter",
  "service-intentions",
  "proxy-defaults",
  "mesh",
  "exported-services",
  "ingress-gateway",
  "terminating-gateway",
  "api-gateway",
  "http-route",
  "tcp-route",
  "inline-certificate",
  "jwt-provider",
  "workload-policy",
  "sameness-group",
  "trust-domain",
  "control-plane-request-limit",
];

/** Kinds that apply to all namespaces, and so are only in `default`. */
const SHARED = new Set([
  "proxy-defaults",
  "mesh",
  "exported-services",
  "jwt-provider",
  "sameness-group",
  "trust-domain",
  "control-plane-request-limit",
]);

export function entries(main, [kind, name], signal) {
  if (kind && name) return entry(main, kind, name, signal);
  const isDefault = !place.ns || place.ns === DEFAULT;
  const ofKind = el(
    "select",
    { "aria-label": "Kind" },
    KINDS.filter((one) => isDefault || !SHARED.has(one)).map((one) => el("option", { value: one }, one)),
  );
  const called = el("input", { "aria-label": "Name", placeholder: "name" });
  const create = (event) => {
    event.preventDefault();
    go(`config/${ofKind.value}/${enc(ONLY_NAMES[ofKind.value] || called.value.trim())}`);
  };
  const adapt = () => {
    called.disabled = ofKind.value in ONLY_NAMES;
    called.required = !called.disabled;
  };
  ofKind.addEventListener("change", adapt);
  adapt();
  main.append(
    el("h1", {}, "Configuration"),
    isDefault
      ? ""
      : el(
          "p",
          { class: "lead" },
          "Entries for all namespaces, such as proxy-defaults and mesh, are in ",
          linkIn(DEFAULT, "config", DEFAULT),
          ".",
        ),
    el("form", { class: "filters", onsubmit: create }, ofKind, called, el("button", { class: "main" }, "New entry")),
    listing({
      path: "/v1/config/",
      signal,
      reads: ["service"],
      noun: "entry",
      nouns: "entries",
      placeholder: "Search by kind or name",
      wanted: kind,
      nothing: "No configuration entries yet.",
      // Entries without a name (proxy-defaults, mesh) are told by the only name that they can have.
      from: (found) =>
        (found || [])
          .map((row) => ({ Kind: row.Kind, Name: row.Name || ONLY_NAMES[row.Kind] }))
          .sort((a, b) => `${a.Kind}/${a.Name}`.localeCompare(`${b.Kind}/${b.Name}`)),
      told: (row) => [`${row.Kind}/${row.Name}`],
      row: (row) =>
        el(
          "li",
          {},
          el("span", { class: "tag" }, row.Kind),
          el("span", { class: "name" }, link(`config/${row.Kind}/${enc(row.Name)}`, row.Name)),
        ),
    }),
  );
  return undefined;
}
