// The list of nodes, and one node: its health, services, sessions and distance from the others.

import { call, follow, json } from "./api.js";
import { checks, explainHealth } from "./checks.js";
import { count, el, link, notice, pairs, reason, state, tags, worst } from "./dom.js";
import { healthFilter, listing } from "./listing.js";
import { maintenance } from "./maintenance.js";
import { DEFAULT, enc, go, place } from "./place.js";
import { emptyOrHidden } from "./rights.js";

/** A tag for a node outside the default gossip pool; none for others. */
function poolTags({ Checks: found, Meta: meta }) {
  if (found?.some((check) => check.CheckID === "serfHealth" && check.Notes?.startsWith("Agent without gossip")))
    return ["no gossip"];
  const segment = meta?.["consul-network-segment"];
  return segment ? [`segment ${segment}`] : [];
}

export function nodes(main, [name], signal) {
  if (name) return node(main, name, signal);
  const status = healthFilter();
  main.append(
    el("h1", {}, "Nodes"),
    listing({
      path: "/v1/internal/ui/nodes?local",
      signal,
      reads: ["node"],
      noun: "node",
      placeholder: "Search by name, address or metadata",
      controls: [status.control],
      from: (found) =>
        (found || []).map((row) => ({
          name: row.Node,
          address: row.Address,
          health: worst(row.Checks),
          reason: explainHealth(row.Checks).slice(0, 200),
          services: (row.Services || []).length,
          pool: poolTags(row),
          meta: Object.entries(row.Meta || {}).flat(),
        })),
      keeps: (row) => status.fits(row.health),
      told: (row) => [row.name, row.address, ...row.pool, ...row.meta],
      row: (row) =>
        el(
          "li",
          {},
          state(row.health),
          el("span", { class: "name" }, link(`nodes/${enc(row.name)}`, row.name)),
          el("span", { class: "soft" }, row.address),
          tags(row.pool),
          el("span", { class: "number soft" }, count(row.services, "service")),
          reason(row.reason),
        ),
    }),
  );
  return undefined;
}

/** The round-trip time between two network coordinates, in milliseconds. */
export function roundTrip(a, b) {
  const apart = Math.hypot(...a.Vec.map((value, at) => value - b.Vec[at])) + a.Height + b.Height,
    adjusted = apart + a.Adjustment + b.Adjustment;
  return 1000 * (adjusted > 0 ? adjusted : apart);
}

async function distances(name, signal) {
  const rows = await json("GET", "/v1/coordinate/nodes", { signal }),
    own = rows.find((row) => row.Node === name);
  if (!own) return {};
  const times = rows
    .filter((row) => row.Node !== name && row.Segment === own.Segment)
    .map((row) => roundTrip(own.Coord, row.Coord))
    .sort((a, b) => a - b);
  if (!times.length) return {};
  const shown = [times[0], times[times.length >> 1], times.at(-1)].map((time) => time.toFixed(time < 10 ? 2 : 0));
  return { "Round trip": `${shown[0]} ms to the nearest node, ${shown[1]} ms median, ${shown[2]} ms to the farthest` };
}

function node(main, name, signal) {
  const body = el("div"),
    [note, say] = notice(),
    facts = el("div"),
    sessions = el("div");
  main.append(el("p", { class: "trail" }, link("nodes", "Nodes"), " /"), el("h1", {}, name), note, body, sessions);
  const forget = async () => {
    if (!confirm(`Deregister ${name} with all its services and checks${place.ns ? ", in all namespaces" : ""}?`))
      return;
    try {
      await call("PUT", `/v1/catalog/deregister${place.ns && `?ns=${DEFAULT}`}`, {
        body: JSON.stringify({ Node: name }),
      });
    } catch (error) {
      return say(error.message, "bad");
    }
    go("nodes");
  };
  follow(
    `/v1/internal/ui/node/${enc(name)}`,
    signal,
    (found) => {
      if (!found)
        return body.replaceChildren(emptyOrHidden([["node", name]], "nodes", "This node is no longer registered."));
      const serf = (found.Checks || []).find((check) => check.CheckID === "serfHealth"),
        services = found.Services || [];
      body.replaceChildren(
        el(
          "p",
          { class: "line" },
          state(worst(found.Checks)),
          tags(poolTags(found)),
          serf?.Status === "passing" ? null : el("button", { class: "danger", onclick: forget }, "Deregister"),
          maintenance({ node: name, address: found.Address }, found.Checks, say),
        ),
        pairs({ Address: found.Address, ID: found.ID, ...found.Meta }),
        facts,
        el("h2", {}, "Checks"),
        checks(
          found.Checks,
          (check) =>
            check.ServiceName &&
            el("span", { class: "soft" }, "on ", link(`services/${enc(check.ServiceName)}`, check.ServiceID)),
        ),
        el("h2", {}, "Services"),
        services.length
          ? el(
              "ul",
              { class: "rows" },
              services.map((one) =>
                el(
                  "li",
                  {},
                  el(
                    "span",
                    { class: "name" },
                    link(`services/${enc(one.Service)}/instances/${enc(name)}/${enc(one.ID)}`, one.ID),
                  ),
                  tags(one.Tags),
                  el("span", { class: "number soft" }, `port ${one.Port || 0}`),
                ),
              ),
            )
          : emptyOrHidden(["service"], "services", "No services."),
      );
    },
    { into: body, what: "this node" },
  );
  distances(name, signal)
    .then((found) => facts.replaceChildren(pairs(found)))
    .catch(() => {});
  follow(
    `/v1/session/node/${enc(name)}`,
    signal,
    (found) =>
      sessions.replaceChildren(
        el("h2", {}, "Sessions"),
        found?.length
          ? el(
              "ul",
              { class: "rows" },
              found.map((one) =>
                el(
                  "li",
                  {},
                  el("span", { class: "name" }, one.Name || one.ID),
                  el("span", { class: "soft" }, one.ID),
                  el("span", { class: "tag" }, one.Behavior),
                  one.TTL ? el("span", { class: "soft" }, `TTL ${one.TTL}`) : null,
                ),
              ),
            )
          : emptyOrHidden([["session", name]], "sessions", "No sessions."),
      ),
    { into: sessions, what: "its sessions" },
  );
}
