// One service: its instances, and tabs for traffic, topology, intentions, routing and tags. One instance is a page
// below it.

import { follow, json } from "./api.js";
import { checks } from "./checks.js";
import {
  count,
  el,
  empty,
  instanceStatus,
  link,
  loading,
  pairs,
  ports,
  showCurrent,
  state,
  tags,
  worst,
} from "./dom.js";
import { instance } from "./instance.js";
import { listing } from "./listing.js";
import { DEFAULT, enc, place } from "./place.js";
import { serviceProxies } from "./proxies.js";
import { glance } from "./stats.js";

// Where `ui_config.dashboard_url_templates` leads for a service; the agent lets only web addresses be templates.
function dashboardOf(template, name, datacenter) {
  const values = {
    "Service.Name": name,
    "Service.Namespace": place.ns,
    "Service.Partition": place.ns && DEFAULT,
    Datacenter: datacenter,
  };
  return template.replace(/\{\{\s*([A-Za-z.]+)\s*\}\}/g, (whole, key) => (key in values ? enc(values[key]) : whole));
}

/** A tab that is not needed for a first look, and is fetched when it is opened. */
const fetched = (load) => (body, name, signal) => {
  const loaded = loading(body, "this tab");
  load().then(
    (tab) => {
      loaded();
      if (!signal.aborted) tab(body, name, signal);
    },
    () => loaded("This tab could not be loaded. Reload the page once the agent responds."),
  );
};
const routing = fetched(async () => (await import("./routing.js")).routing),
  requests = fetched(async () => (await import("./requests.js")).requests);
const traffic = fetched(async () => (await import("./traffic.js")).traffic),
  topology = fetched(async () => (await import("./topology.js")).topology);
const intentions = fetched(async () => (await import("./intentions.js")).intentionsTab);

const TABS = { instances, traffic, topology, intentions, routing, requests, tags: tagsAndMeta };

/** @param {HTMLElement} main @param {string[]} parts @param {AbortSignal} signal */
export function service(main, [name, tab = "instances", ...rest], signal) {
  if (tab === "instances" && rest[1]) return instance(main, name, rest, signal);
  const body = el("div"),
    dashboard = el("span");
  const chosen = Object.hasOwn(TABS, tab) ? tab : "instances",
    tabs = el(
      "nav",
      { class: "tabs", "aria-label": "About this service" },
      Object.keys(TABS).map((one) => {
        const item = link(`services/${enc(name)}/${one}`, one[0].toUpperCase() + one.slice(1));
        if (one === chosen) item.setAttribute("aria-current", "page");
        return item;
      }),
    );
  main.append(
    el("p", { class: "trail" }, link("services", "Services"), " /"),
    el("h1", {}, name),
    dashboard,
    tabs,
    body,
  );
  showCurrent(tabs);
  json("GET", "/v1/agent/self", { signal })
    .then((agent) => {
      const template = agent.DebugConfig.UIConfig.DashboardURLTemplates?.service;
      if (template)
        dashboard.append(
          el("a", { href: dashboardOf(template, name, agent.Config.Datacenter), rel: "noreferrer" }, "Dashboard"),
        );
    })
    .catch(() => {});
  TABS[chosen](body, name, signal);
}

const RANK = ["critical", "warning", "passing"];

function instances(body, name, signal) {
  const card = (one) =>
    el(
      "li",
      { class: "card" },
      el(
        "div",
        { class: "line" },
        state(instanceStatus(one.Checks)),
        el(
          "span",
          { class: "name" },
          link(`services/${enc(name)}/instances/${enc(one.Node.Node)}/${enc(one.Service.ID)}`, one.Service.ID),
        ),
        el(
          "span",
          { class: "soft" },
          `${one.Service.Address || one.Node.Address}:${one.Service.Port || 0} on `,
          link(`nodes/${enc(one.Node.Node)}`, one.Node.Node),
        ),
        tags(one.Service.Tags),
      ),
      one.Service.Ports?.length ? el("p", { class: "soft" }, `Ports: ${ports(one.Service.Ports)}`) : null,
      Object.keys(one.Service.Meta || {}).length ? pairs(one.Service.Meta) : null,
      checks(one.Checks),
    );
  body.append(
    glance(name, signal),
    serviceProxies(name, signal),
    listing({
      path: `/v1/health/service/${enc(name)}`,
      signal,
      reads: [["service", name], "node"],
      noun: "instance",
      placeholder: "Search by ID, node, address or tag",
      nothing: "This service has no instances.",
      cards: true,
      row: card,
      told: (one) => [
        one.Service.ID,
        one.Node.Node,
        one.Service.Address,
        one.Node.Address,
        ...(one.Service.Tags || []),
      ],
      more: (shown) => `, ${shown.filter((one) => worst(one.Checks) === "passing").length} passing`,
      order: (a, b) => RANK.indexOf(worst(a.Checks)) - RANK.indexOf(worst(b.Checks)),
    }),
  );
}

function tagsAndMeta(body, name, signal) {
  follow(
    `/v1/catalog/service/${enc(name)}`,
    signal,
    (found) => {
      const used = new Map(),
        meta = new Map();
      const add = (map, key) => map.set(key, (map.get(key) || 0) + 1);
      for (const one of found || []) {
        for (const tag of one.ServiceTags || []) add(used, tag);
        for (const [key, value] of Object.entries(one.ServiceMeta || {})) add(meta, `${key} = ${value}`);
      }
      const table = (map, nothing) =>
        map.size
          ? el(
              "ul",
              { class: "rows" },
              [...map]
                .sort()
                .map(([text, number]) =>
                  el(
                    "li",
                    {},
                    el("span", { class: "name" }, text),
                    el("span", { class: "number soft" }, count(number, "instance")),
                  ),
                ),
            )
          : empty(nothing);
      body.replaceChildren(
        el("h2", {}, "Tags"),
        table(used, "No tags."),
        el("h2", {}, "Metadata"),
        table(meta, "No metadata."),
      );
    },
    { into: body, what: "the tags" },
  );
}
