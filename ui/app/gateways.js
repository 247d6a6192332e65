// Gateways, and the services behind each of them.

import { follow, json } from "./api.js";
import { count, el, link, reason, serviceLink, state } from "./dom.js";
import { enc, namespaceFlag, qualified } from "./place.js";
import { health } from "./services.js";

const KINDS = {
  "mesh-gateway": ["Mesh gateways", "connect to other datacenters and peers", "mesh"],
  "ingress-gateway": ["Ingress gateways", "accept calls from outside the mesh", "ingress"],
  "api-gateway": ["API gateways", "accept calls from outside the mesh, with routes", "api"],
  "terminating-gateway": ["Terminating gateways", "connect to services outside the mesh", "terminating"],
};

function behind(name, signal) {
  const box = el("div", { class: "line soft" });
  json("GET", `/v1/internal/ui/gateway-services-nodes/${enc(name)}`, { signal }).then(
    (found) =>
      box.append(
        found.length ? "Services: " : "No services.",
        ...found
          .slice(0, 30)
          .map((one) =>
            el(
              "span",
              {},
              serviceLink(qualified(one.Name, one.Namespace)),
              one.GatewayConfig?.Addresses?.length ? ` at ${one.GatewayConfig.Addresses.join(", ")}` : "",
            ),
          ),
        found.length > 30 ? `and ${found.length - 30} more` : "",
      ),
    () => {},
  );
  return box;
}

const gateway = (one, signal) =>
  el(
    "li",
    {},
    state(health(one)),
    el("span", { class: "name" }, link(`services/${enc(one.Name)}`, one.Name)),
    el("span", { class: "number soft" }, count(one.InstanceCount, "instance")),
    reason(one.Reason),
    one.Kind === "mesh-gateway"
      ? null
      : [link(`config/${one.Kind}/${enc(one.Name)}`, "Configuration"), behind(one.Name, signal)],
  );

export function gateways(main, parts, signal) {
  const body = el("div");
  main.append(el("h1", {}, "Gateways"), body);
  let before = "";
  follow(
    "/v1/internal/ui/services?local&reasons",
    signal,
    (found) => {
      const rows = (found || []).filter((one) => one.Kind in KINDS),
        now = JSON.stringify(rows);
      if (now === before) return;
      before = now;
      const used = Object.keys(KINDS).filter((kind) => rows.some((one) => one.Kind === kind)),
        unused = Object.keys(KINDS).filter((kind) => !used.includes(kind));
      body.replaceChildren(
        ...used.map((kind) =>
          el(
            "section",
            {},
            el("h2", {}, KINDS[kind][0]),
            el(
              "ul",
              { class: "rows" },
              rows.filter((one) => one.Kind === kind).map((one) => gateway(one, signal)),
            ),
          ),
        ),
        unused.length
          ? el(
              "section",
              {},
              el("h2", {}, used.length ? "Not in use" : "No gateways yet"),
              el(
                "ul",
                { class: "rows" },
                unused.map((kind) =>
                  el(
                    "li",
                    {},
                    el("span", { class: "name" }, KINDS[kind][0]),
                    el("span", { class: "soft" }, KINDS[kind][1]),
                    el("code", {}, `lictor connect envoy${namespaceFlag()} -gateway=${KINDS[kind][2]} -register`),
                  ),
                ),
              ),
            )
          : "",
      );
    },
    { into: body, what: "the gateways" },
  );
}
