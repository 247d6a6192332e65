// One instance of a service: its checks, its sidecar with upstreams and exposed paths, its addresses and metadata.

import { follow } from "./api.js";
import { checks } from "./checks.js";
import { el, empty, instanceStatus, link, notice, pairs, ports, redrawn, serviceLink, state, tags } from "./dom.js";
import { maintenance } from "./maintenance.js";
import { enc, qualified } from "./place.js";
import { pollProxies, proxyRow } from "./proxies.js";
import { emptyOrHidden } from "./rights.js";

/** @param {HTMLElement} main @param {string} name @param {string[]} parts @param {AbortSignal} signal */
export function instance(main, name, [node, id], signal) {
  const [note, say] = notice(),
    body = el("div"),
    proxy = el("div"),
    status = el("ul", { class: "rows proxies", "aria-label": "State of its proxy", hidden: true });
  main.append(
    el("p", { class: "trail" }, link("services", "Services"), " / ", link(`services/${enc(name)}`, name), " /"),
    el("h1", {}, id),
    note,
    status,
    body,
    proxy,
  );
  // A gateway or a gRPC program is listed itself.
  let statuses = [],
    proxyId = id;
  const drawStatus = () => {
    const own = statuses.filter((row) => row.Node === node && row.ID === proxyId);
    status.hidden = !own.length;
    redrawn(status, () => status.replaceChildren(...own.map(proxyRow)));
  };
  pollProxies(`service=${enc(name)}`, signal, (rows) => {
    statuses = rows;
    drawStatus();
  });
  follow(
    `/v1/health/service/${enc(name)}`,
    signal,
    (found) => {
      const one = (found || []).find((row) => row.Node.Node === node && row.Service.ID === id);
      if (!one)
        return body.replaceChildren(
          emptyOrHidden(["service", "node"], "instances", "This instance is no longer registered."),
        );
      const weights = one.Service.Weights || {};
      body.replaceChildren(
        el(
          "p",
          { class: "line" },
          state(instanceStatus(one.Checks)),
          el("span", { class: "soft" }, "on ", link(`nodes/${enc(node)}`, node)),
          tags(one.Service.Tags),
          maintenance({ node, address: one.Node.Address, service: id, name }, one.Checks, say),
        ),
        el("h2", {}, "Checks"),
        checks(one.Checks),
        el("h2", {}, "Registration"),
        pairs({
          Address: `${one.Service.Address || one.Node.Address}:${one.Service.Port || 0}`,
          Ports: ports(one.Service.Ports),
          Weights: `${weights.Passing} passing, ${weights.Warning} warning`,
          ...Object.fromEntries(
            Object.entries(one.Service.TaggedAddresses || {}).map(([kind, at]) => [
              `Address ${kind}`,
              `${at.Address}:${at.Port}`,
            ]),
          ),
          ...one.Service.Meta,
        }),
      );
    },
    { into: body, what: "this instance" },
  );
  follow(
    `/v1/health/connect/${enc(name)}`,
    signal,
    (found) => {
      const one = (found || []).find((row) => row.Node.Node === node && row.Service.Proxy?.DestinationServiceID === id);
      proxyId = one?.Service.ID ?? id;
      drawStatus();
      if (!one)
        return proxy.replaceChildren(
          el("h2", {}, "Proxy"),
          emptyOrHidden(["service"], "proxies", "This instance has no sidecar proxy."),
        );
      const { Upstreams: upstreams = [], Expose: expose = {}, Mode: mode } = one.Service.Proxy;
      proxy.replaceChildren(
        el(
          "div",
          {},
          el("h2", {}, "Proxy"),
          pairs({ ID: one.Service.ID, Port: one.Service.Port, Mode: mode }),
          checks(one.Checks),
          el("h2", {}, "Upstreams"),
          upstreams?.length
            ? el(
                "ul",
                { class: "rows" },
                upstreams.map((up) =>
                  el(
                    "li",
                    {},
                    el(
                      "span",
                      { class: "name" },
                      up.DestinationType === "prepared_query"
                        ? up.DestinationName
                        : serviceLink(qualified(up.DestinationName, up.DestinationNamespace)),
                    ),
                    up.DestinationPort ? el("span", { class: "tag" }, `port ${up.DestinationPort}`) : null,
                    up.Datacenter ? el("span", { class: "tag" }, up.Datacenter) : null,
                    el(
                      "span",
                      { class: "soft" },
                      up.LocalBindSocketPath || `at ${up.LocalBindAddress || "127.0.0.1"}:${up.LocalBindPort}`,
                    ),
                  ),
                ),
              )
            : empty("No upstreams."),
          expose?.Paths?.length
            ? [
                el("h2", {}, "Exposed paths"),
                el(
                  "ul",
                  { class: "rows" },
                  expose.Paths.map((path) =>
                    el(
                      "li",
                      {},
                      el("span", { class: "name" }, path.Path),
                      el("span", { class: "soft" }, `port ${path.ListenerPort} → ${path.LocalPathPort}`),
                    ),
                  ),
                ),
              ]
            : null,
        ),
      );
    },
    { into: proxy, what: "its proxy" },
  );
}
