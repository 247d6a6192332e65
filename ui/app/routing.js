// How requests to a service are routed: router, splitter and resolver as the servers compiled them, with their shares.

import { follow } from "./api.js";
import { el, empty, link, serviceLink } from "./dom.js";
import { graph, passage } from "./graph.js";
import { enc, place, qualified } from "./place.js";
import { shareEditor } from "./shares.js";

/** What a route matches, in a few words. */
export function matchText(match) {
  const http = match?.HTTP;
  if (!http) return "all requests";
  const words = [];
  if (http.PathExact) words.push(`path ${http.PathExact}`);
  if (http.PathPrefix) words.push(`path ${http.PathPrefix}…`);
  if (http.PathRegex) words.push(`path ~ ${http.PathRegex}`);
  for (const method of [http.Methods].flat().filter(Boolean)) words.push(method);
  for (const one of http.Header || []) {
    const value = one.Exact ?? one.Prefix ?? one.Suffix ?? one.Regex;
    words.push(`${one.Invert ? "not " : ""}header ${one.Name}${value ? ` = ${value}` : ""}`);
  }
  for (const one of http.QueryParam || [])
    words.push(`query ${one.Name}${one.Exact || one.Regex ? ` = ${one.Exact || one.Regex}` : ""}`);
  return words.join(", ") || "all requests";
}

/** What a route answers itself, in a few words; "" where requests go to a service. */
function answerText(destination) {
  if (destination?.DirectResponse) return ` → ${destination.DirectResponse.Status}`;
  return destination?.Redirect ? " → redirect" : "";
}

function share(weight) {
  const bar = el("span", { class: "share", "aria-hidden": "true" });
  bar.style.width = `${Math.max(weight, 1)}%`;
  return [el("span", { class: "number" }, `${weight}%`), el("span", { class: "shares" }, bar)];
}

function resolverBox(chain, node) {
  const target = chain.Targets[node.Resolver.Target] || {},
    failover = node.Resolver.Failover?.Targets || [];
  return el(
    "div",
    { class: "box" },
    el("div", { class: "soft" }, "Resolver"),
    el(
      "strong",
      {},
      target.Service ? serviceLink(qualified(target.Service, target.Namespace)) : node.Name,
      target.ServiceSubset ? ` · ${target.ServiceSubset}` : "",
    ),
    target.Subset?.Filter ? el("div", {}, el("code", {}, target.Subset.Filter)) : null,
    target.Datacenter && target.Datacenter !== chain.Datacenter
      ? el("div", { class: "soft" }, `in ${target.Datacenter}`)
      : null,
    failover.length ? el("div", { class: "soft" }, `failover: ${failover.join(", ")}`) : null,
  );
}

export function routing(body, name, signal) {
  const shares = shareEditor(name);
  follow(
    `/v1/discovery-chain/${enc(name)}`,
    signal,
    (found) => {
      const chain = found?.Chain;
      if (!chain?.Nodes) return body.replaceChildren(empty("No routing for this service."));
      const columns = [],
        boxes = new Map(),
        edges = [],
        levels = new Map();
      const next = (node) => [...(node.Routes || []), ...(node.Splits || [])].map((one) => one.NextNode);
      const arrange = (id, level) => {
        if ((levels.get(id) ?? -1) >= level) return;
        levels.set(id, level);
        for (const one of next(chain.Nodes[id])) arrange(one, level + 1);
      };
      arrange(chain.StartNode, 0);
      for (const [id, level] of levels) {
        const node = chain.Nodes[id],
          rows = [];
        const row = (next, ...content) => {
          const from = el("div", { class: "way" }, content),
            past = [];
          rows.push(from);
          if (!next) return;
          for (let crossed = level + 1; crossed < levels.get(next); crossed += 1) {
            past.push(passage());
            columns[crossed] ??= [];
            columns[crossed].push(past.at(-1));
          }
          edges.push({ from, next, past, kind: "plain" });
        };
        for (const one of node.Routes || []) {
          const answer = answerText(one.Definition?.Destination);
          row(answer ? "" : one.NextNode, matchText(one.Definition?.Match) + answer);
        }
        for (const one of node.Splits || []) row(one.NextNode, share(one.Weight));
        const box =
          node.Type === "resolver"
            ? resolverBox(chain, node)
            : el(
                "div",
                { class: "box" },
                el("div", { class: "soft" }, node.Type === "router" ? "Router" : "Splitter"),
                rows,
              );
        boxes.set(id, box);
        columns[level] ??= [];
        columns[level].push(box);
      }
      const splitter = Object.values(chain.Nodes).find(
        (node) =>
          node.Type === "splitter" &&
          node.Name.split(".")[0] === name &&
          (!place.ns || node.Name.split(".")[1] === place.ns),
      );
      const entries = ["service-router", "service-splitter", "service-resolver", "service-defaults"];
      body.replaceChildren(
        ...[
          el("p", { class: "soft" }, `Protocol: ${chain.Protocol}. Requests flow from left to right.`),
          graph(
            columns,
            edges.map((edge) => ({ ...edge, to: boxes.get(edge.next) })),
          ),
          splitter ? shares : null,
          el(
            "p",
            { class: "actions" },
            entries.map((kind) => link(`config/${kind}/${enc(name)}`, `Edit ${kind}`)),
          ),
        ].filter(Boolean),
      );
    },
    { into: body, what: "the routing" },
  );
}
