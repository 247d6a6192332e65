// The mesh as a whole: the calls that are configured and those that are observed, as a picture or a table.

import { follow } from "./api.js";
import { sparkline } from "./charts.js";
import { choice, count, el, empty, fill, linkIn, plain, reason, redrawn, state } from "./dom.js";
import { healthFilter } from "./listing.js";
import { followRates } from "./metrics.js";
import {
  RANK,
  conditionOf,
  edgeKey,
  endLink,
  endOf,
  gist,
  isLocal,
  labelOf,
  levelSign,
  periodChoice,
  readPairs,
  remember,
  remembered,
  verdictOf,
} from "./pairs.js";
import { picture } from "./picture.js";
import { enc, place, qualified, unqualified } from "./place.js";
import { silentProxies } from "./problems.js";
import { emptyOrHidden } from "./rights.js";
import { isIn, scenesOf } from "./scene.js";
import { isShown } from "./services.js";
import {
  FAILING,
  WARNING,
  callsOf,
  errorRateOf,
  errorText,
  hasTraffic,
  latency,
  percent,
  poll,
  rateText,
  read,
  shareOf,
  summary,
  tcpNote,
} from "./stats.js";

const MAX_TROUBLES = 4,
  FIRST_WAIT_MS = 400;
const VERDICTS = { allowed: ["idle", "allowed"], denied: ["denied", "denied"], partly: ["idle", "HTTP rules"] };
const LEGEND = {
  passing: "calls (wider: more)",
  warning: `${percent(WARNING)} errors or more`,
  critical: `${percent(FAILING)} or more`,
  denied: "denied",
  idle: "allowed, no calls seen",
};

/**
 * Joins the catalog, the configured calls and the statistics. A configured call is left out while an end has no
 * instances.
 */
function meshOf({ rows, configured, traffic, rates }) {
  const catalog = new Map(rows.map((row) => [qualified(row.Name, row.Namespace), row])),
    calls = new Map(),
    services = new Map();
  const figures = new Map((traffic?.services || []).map((row) => [qualified(row.Service, row.Namespace), row]));
  const callOf = (from, to) => {
    const key = edgeKey(from, to);
    return calls.get(key) || calls.set(key, { from, to, verdict: "", figures: rates.get(key) }).get(key);
  };
  for (const pair of traffic?.pairs || []) callOf(endOf(pair, "Source"), endOf(pair, "Destination")).figures = pair;
  for (const one of configured) {
    const from = qualified(one.Source, one.SourceNS),
      to = qualified(one.Destination, one.DestinationNS);
    if ((catalog.has(from) && catalog.has(to)) || calls.has(edgeKey(from, to)))
      callOf(from, to).verdict = verdictOf(one);
  }
  for (const id of new Set([...calls.values()].flatMap((call) => [call.from, call.to]))) {
    const [name, ns] = isLocal(id) ? unqualified(id) : [labelOf(id), ""];
    services.set(id, {
      id,
      name,
      ns,
      figures: figures.get(id),
      ...conditionOf(catalog.get(id), figures.get(id)),
      ...(isLocal(id) ? {} : { health: "" }),
    });
  }
  return { services, calls: [...calls.values()], alone: [...catalog.keys()].filter((id) => !services.has(id)) };
}

function table() {
  const body = el("tbody"),
    heads = ["Caller", "Upstream", "Intentions", "Rate", "Errors", "Denied", "p95"];
  const end = (service) => [
    levelSign(service.level),
    " ",
    endLink(service.id, "traffic"),
    reason(gist(service.reason)),
  ];
  const cell = (...content) => el("td", { class: "number" }, content);
  const row = ({ from, to, verdict, figures }) =>
    el(
      "tr",
      {},
      el("td", {}, end(from)),
      el("td", { class: "called" }, end(to)),
      el("td", {}, verdict ? state(...VERDICTS[verdict]) : ""),
      callsOf(figures)
        ? [
            cell(rateText(figures)),
            cell(errorText(figures)),
            cell(
              figures.Denied ? el("span", { class: "denials" }, `${percent(shareOf(figures, "Denied"))} denied`) : "",
            ),
            cell(Number.isFinite(figures.P95) ? latency(figures.P95) : ""),
          ]
        : [cell(), cell(), cell(), cell()],
    );
  const frame = el(
    "div",
    { class: "scroll", tabIndex: 0, role: "region", "aria-label": "Connections" },
    el(
      "table",
      { class: "figures" },
      el(
        "thead",
        {},
        el(
          "tr",
          {},
          heads.map((one, at) => el("th", { scope: "col", class: at > 2 ? "number" : "" }, one)),
        ),
      ),
      body,
    ),
  );
  return {
    frame,
    draw(services, calls) {
      const brief = (id) => ({ id, level: services.get(id).level, reason: services.get(id).reason });
      redrawn(body, () =>
        fill(
          body,
          calls
            .map((call) => ({ ...call, from: brief(call.from), to: brief(call.to) }))
            .sort(
              (a, b) =>
                Number(hasTraffic(b.figures)) - Number(hasTraffic(a.figures)) ||
                RANK[a.to.level] - RANK[b.to.level] ||
                (a.from.id < b.from.id ? -1 : a.from.id > b.from.id ? 1 : a.to.id < b.to.id ? -1 : 1),
            ),
          row,
        ),
      );
    },
  };
}

/** What is known about the service in focus. */
function details(service, points) {
  const tab = (name, text) => linkIn(service.ns, `services/${enc(service.name)}/${name}`, text),
    missing = service.figures?.Missing || [];
  return [
    el("h2", {}, levelSign(service.level), " ", labelOf(service.id)),
    service.health ? el("p", {}, service.health) : "",
    reason(service.reason) || "",
    service.figures?.Seconds ? el("p", { class: "figures" }, summary(service.figures)) : "",
    points?.some(callsOf) ? sparkline(points) : "",
    missing.length
      ? el(
          "p",
          { class: "soft" },
          `${service.silent}: `,
          missing
            .slice(0, 3)
            .map((one) => `${one.ID} on ${one.Node}`)
            .join(", "),
          missing.length > 3 ? ", …" : "",
        )
      : "",
    isLocal(service.id)
      ? el(
          "p",
          { class: "actions" },
          tab("traffic", "Traffic"),
          tab("topology", "Topology"),
          tab("instances", "Instances"),
        )
      : "",
  ];
}

export function map(main, parts, signal) {
  const search = el("input", { type: "search", "aria-label": "Search the map", placeholder: "Search services" }),
    status = healthFilter(),
    period = periodChoice("5m");
  const view = choice("Show as", [
      ["picture", "Graph"],
      ["table", "Table"],
    ]),
    activity = choice("Filter by traffic", [
      ["", "All connections"],
      ["traffic", "Only with traffic"],
    ]),
    reach = choice("Namespaces", [
      ["", "This namespace"],
      ["all", "All namespaces"],
    ]);
  if (matchMedia("(max-width: 900px)").matches) view.value = "table";
  activity.value = remembered("only") === "traffic" ? "traffic" : "";
  reach.value = place.ns && remembered("namespaces") === "all" ? "all" : "";
  const total = el("span", { role: "status" }),
    caveat = el("span"),
    limits = el("div"),
    troubles = el("div", { class: "troubles" }),
    holder = el("div", { class: "stage" }),
    aside = el("aside", { class: "card", "aria-label": "Service in focus" });
  const back = el(
    "button",
    {
      type: "button",
      onclick: () => {
        narrow("", "");
        graph.frame.focus();
      },
    },
    "← Whole map",
  );
  const legend = el(
    "ul",
    { class: "legend soft", "aria-label": "Lines" },
    Object.entries(LEGEND).map(([kind, words]) => el("li", { class: kind }, words)),
  );
  main.append(
    el(
      "div",
      { class: "map" },
      el(
        "div",
        { class: "filters" },
        el("h1", {}, "Map"),
        search,
        status.control,
        activity,
        place.ns ? reach : null,
        period,
        view,
      ),
      troubles,
      holder,
      el("div", { class: "below" }, legend, el("p", { class: "soft" }, total, " ", caveat), limits),
    ),
  );

  const known = { rows: null, configured: null, traffic: undefined, rates: new Map() },
    rows = table();
  const graph = picture(
    (box) => (box.group ? narrow("", box.group) : narrow(box.id === focus ? "" : box.id, opened)),
    signal,
  );
  let focus = remembered("focus"),
    opened = remembered("group"),
    mesh = null,
    scene = null,
    history = null;

  function narrow(service, group) {
    const hadKeyboard = graph.frame.contains(document.activeElement);
    [focus, opened, scene, history] = [service, group, null, null];
    remember("focus", focus);
    remember("group", opened);
    draw();
    graph.reset();
    if (hadKeyboard && !graph.frame.contains(document.activeElement)) graph.frame.focus();
    refreshHistory();
  }
  const chosen = () => {
    const text = search.value.trim().toLowerCase();
    const fits = (one) =>
      focus
        ? one.id === focus
        : one.id.toLowerCase().includes(text) &&
          status.fits(one.level === "down" ? "critical" : one.level) &&
          (!opened || isIn(one, opened));
    return new Set([...mesh.services.values()].filter(fits).map((one) => one.id));
  };
  const drawTroubles = () => {
    const all = [...mesh.services.values()]
      .filter((one) => one.trouble)
      .sort(
        (a, b) =>
          RANK[a.level] - RANK[b.level] || errorRateOf(b.figures) - errorRateOf(a.figures) || (a.id < b.id ? -1 : 1),
      );
    const silent = silentProxies(
      (known.traffic?.services || []).filter((one) => reach.value || (one.Namespace || place.ns) === place.ns),
    );
    redrawn(troubles, () =>
      troubles.replaceChildren(
        ...(focus || opened ? [back] : []),
        ...all
          .slice(0, MAX_TROUBLES)
          .map((one) =>
            el(
              "button",
              {
                type: "button",
                class: one.level,
                "data-key": one.id,
                title: plain(one.reason),
                onclick: () => narrow(one.id, ""),
              },
              levelSign(one.level),
              el("strong", {}, labelOf(one.id)),
              el("span", {}, one.trouble),
              one.reason ? el("span", { class: "soft" }, gist(one.reason)) : null,
            ),
          ),
        ...(all.length > MAX_TROUBLES ? [el("span", { class: "soft" }, `and ${all.length - MAX_TROUBLES} more`)] : []),
        silent
          ? el("span", { class: "soft", title: plain(silent.detail) }, levelSign(silent.status), " ", silent.text)
          : "",
      ),
    );
  };
  const show = (...elements) => {
    for (const child of [...holder.children]) if (!elements.includes(child)) child.remove();
    holder.append(...elements.filter((one) => !one.isConnected));
  };
  function draw() {
    if (!mesh) return;
    const matches = chosen(),
      calls = mesh.calls.filter(
        (call) => (matches.has(call.from) || matches.has(call.to)) && (!activity.value || hasTraffic(call.figures)),
      );
    const named = new Set(calls.flatMap((call) => [call.from, call.to])),
      service = mesh.services.get(focus),
      isPicture = view.value === "picture";
    const alone =
      focus || opened ? 0 : mesh.alone.filter((id) => reach.value || unqualified(id)[1] === place.ns).length;
    const words = [
      mesh.calls.length && `${count(named.size, "service")}, ${count(calls.length, "connection")}.`,
      alone && `${count(alone, "service")} without connections.`,
    ];
    drawTroubles();
    limits.replaceChildren(tcpNote(calls.map((call) => call.figures)));
    legend.hidden = !isPicture || !calls.length;
    if (service) redrawn(aside, () => aside.replaceChildren(...details(service, history)));
    if (!calls.length)
      show(
        mesh.calls.length
          ? empty("No matches.")
          : emptyOrHidden(
              ["service", "node"],
              "services",
              "No connections yet. This map shows services that call each other, or whose sidecars have upstreams.",
            ),
      );
    else show(isPicture ? graph.frame : rows.frame, ...(service ? [aside] : []));
    if (calls.length && isPicture) {
      scene = graph.draw(scenesOf(mesh.services, calls, { opened, matches, before: scene }), focus);
      if (scene.lines.length < scene.allLines)
        words.push(
          `Showing ${scene.allBoxes > scene.boxes.length ? `${scene.boxes.length} of ${scene.allBoxes.toLocaleString()} boxes and ` : ""}${scene.lines.length} of ${count(scene.allLines, "line")}, problems and traffic first; search or press a box for the others.`,
        );
    } else if (calls.length) rows.draw(mesh.services, calls);
    const text = words.filter(Boolean).join(" ");
    if (total.textContent !== text) total.textContent = text;
  }
  const update = (news) => {
    Object.assign(known, news);
    if (!known.rows || !known.configured || known.traffic === undefined || signal.aborted) return;
    mesh = meshOf(known);
    draw();
  };

  const scope = () => (reach.value ? "ns=*" : "");
  let following = new AbortController();
  const followCalls = () => {
    following.abort();
    following = new AbortController();
    follow(
      `/v1/internal/ui/mesh${scope() && `?${scope()}`}`,
      AbortSignal.any([signal, following.signal]),
      (found) => update({ configured: found || [] }),
      { into: holder, what: "the connections between them" },
    );
  };
  // Calls lead to other namespaces, too.
  const everywhere = place.enabled && place.ns ? "&ns=*" : "";
  follow(
    `/v1/internal/ui/services?local&reasons${everywhere}`,
    signal,
    (found) => update({ rows: (found || []).filter(isShown) }),
    { into: holder, what: "the services" },
  );
  followCalls();
  followRates("", signal, (rates) => update({ rates }));
  const refresh = poll(
    signal,
    async () => {
      const [pairs, services] = await Promise.all([
        readPairs(period.value, `&by=pair${scope() && `&${scope()}`}`, signal),
        read(`services?since=${period.value}${everywhere}`, signal),
      ]);
      return { ...pairs, services };
    },
    (traffic, why) => {
      caveat.textContent = why || traffic.caveat;
      update({ traffic });
    },
  );
  // The first picture waits a moment for the statistics, which may change its layout.
  setTimeout(() => {
    if (known.traffic === undefined) update({ traffic: null });
  }, FIRST_WAIT_MS);
  const refreshHistory = poll(
    signal,
    async () => {
      const [name, ns] = unqualified(focus);
      return focus && isLocal(focus)
        ? read(`series?since=${period.value}&points=40&service=${enc(name)}${ns && `&ns=${enc(ns)}`}`, signal)
        : null;
    },
    (found) => {
      history = found?.Series?.[0]?.Points;
      if (history) draw();
    },
  );

  for (const control of [search, status.control]) control.addEventListener("input", () => narrow("", ""));
  view.addEventListener("input", draw);
  activity.addEventListener("input", () => {
    remember("only", activity.value);
    narrow(focus, opened);
  });
  period.addEventListener("input", () => {
    refresh();
    refreshHistory();
  });
  reach.addEventListener("input", () => {
    remember("namespaces", reach.value);
    followCalls();
    refresh();
    narrow("", "");
  });
  holder.addEventListener("keydown", (event) => {
    if (event.key === "Escape" && (focus || opened)) narrow("", focus ? opened : "");
  });
}
