// A service's traffic: totals, graphs over time with the changes marked, its versions and routes, callers and
// upstreams.

import { count, el, empty, loading, redrawn, when } from "./dom.js";
import { conditionOf, endLink, endOf, labelOf, periodChoice, readPairs } from "./pairs.js";
import { enc } from "./place.js";
import { MARKS, plot } from "./plot.js";
import {
  brief,
  callsOf,
  latency,
  percent,
  poll,
  rateOf,
  rateText,
  read,
  severity,
  shareOf,
  tcpNote,
  total,
} from "./stats.js";

const POINTS = 90,
  MAX_CURVES = 6,
  MAX_ROWS = 200,
  MAX_CHANGES = 12;
const PERCENTILES = ["P50", "P95", "P99"];

const bytes = (value) => {
  const power = Math.min(4, Math.floor(Math.log10(value || 1) / 3));
  return power < 1 ? `${brief(value)} B` : `${brief(value / 1000 ** power)} ${"kMGT"[power - 1]}B`;
};
const perSecond = (value) => `${brief(value)}/s`;
const per = (field) => (point) => point[field] / point.Seconds,
  part = (field) => (point) => shareOf(point, field);
/** A point without reports is a gap, never a zero. */
const curve = (name, kind, points, measure) => ({
  name,
  kind,
  values: points.map((point) => (point?.Seconds ? (measure(point) ?? null) : null)),
});

function tiles(own) {
  const tile = (title, value, more, kind = "") =>
    el(
      "li",
      { class: `card ${kind}` },
      el("span", { class: "soft" }, title),
      el("strong", {}, value),
      el("span", { class: "soft" }, more),
    );
  return [
    tile("Rate", rateText(own), own.Requests ? count(own.Requests, "request") : count(own.Connections, "connection")),
    tile("Errors", percent(shareOf(own)), `${own.Errors.toLocaleString()} failed`, severity(own)),
    tile(
      "Denied",
      percent(shareOf(own, "Denied")),
      count(own.Denied, "call") + (own.Audited ? `, ${own.Audited.toLocaleString()} audited` : ""),
      own.Denied ? "denied" : "",
    ),
    Number.isFinite(own.P95)
      ? tile("Latency, p95", latency(own.P95), `p50 ${latency(own.P50)} · p99 ${latency(own.P99)}`)
      : tile("Data", bytes(own.BytesSent + own.BytesReceived), "in both directions"),
  ];
}

/** A table of exact totals. `rows` are `[name, first cell, figures]`; each cell has its figure in `data-value`. */
function table(title, head, rows) {
  if (!rows.length) return "";
  const has = (field) => rows.some(([, , figures]) => figures[field]),
    exact = (value) => value.toLocaleString();
  const columns = [
    ["Requests", "Requests", exact, has("Requests")],
    ["Connections", "Connections", exact, has("Connections")],
    ["Errors", "Errors", exact, true],
    ["Denied", "Denied", exact, true],
    ["Audited", "Audited", exact, has("Audited")],
    ...PERCENTILES.map((field) => [field, field.toLowerCase(), latency, has("Requests")]),
    ["BytesSent", "Sent", bytes, has("BytesSent")],
    ["BytesReceived", "Received", bytes, has("BytesReceived")],
  ].filter((column) => column[3]);
  const cell = (figures, field, label, format) => {
    const value = figures[field],
      kind = !value ? "soft" : field === "Errors" ? `errors ${severity(figures)}` : field === "Denied" ? "denials" : "";
    return el(
      "td",
      { class: "number", "data-label": label },
      Number.isFinite(value)
        ? [
            field === "Errors" && value
              ? el("span", { class: `${kind} part` }, `(${percent(shareOf(figures))}) `)
              : null,
            el("span", { class: kind, "data-field": field, "data-value": String(value) }, format(value)),
          ]
        : null,
    );
  };
  const shown = rows
    .toSorted((a, b) => callsOf(b[2]) - callsOf(a[2]))
    .slice(0, MAX_ROWS)
    .sort((a, b) => a[0].localeCompare(b[0]));
  return el(
    "section",
    {},
    el("h2", {}, title, rows.length > shown.length ? ` (the busiest ${shown.length} of ${rows.length})` : ""),
    el(
      "div",
      { class: "scroll", tabIndex: 0, role: "region", "aria-label": `Table of ${title.toLowerCase()}` },
      el(
        "table",
        { class: "figures", "data-table": title.toLowerCase() },
        el(
          "thead",
          {},
          el(
            "tr",
            {},
            el("th", { scope: "col" }, head),
            ["Rate", ...columns.map((column) => column[1])].map((label) =>
              el("th", { scope: "col", class: "number" }, label),
            ),
          ),
        ),
        el(
          "tbody",
          {},
          shown.map(([name, first, figures]) =>
            el(
              "tr",
              { "data-name": name },
              el("td", {}, first),
              el("td", { class: "number", "data-label": "Rate" }, perSecond(rateOf(figures))),
              columns.map(([field, label, format]) => cell(figures, field, label, format)),
            ),
          ),
        ),
      ),
    ),
  );
}

const pairRows = (pairs, side) =>
  pairs.map((pair) => [labelOf(endOf(pair, side)), endLink(endOf(pair, side), "traffic"), pair]);

/** Graphs of rate, errors and latency with a curve for each series, under a heading. */
function comparison(title, noun) {
  const plots = [
    plot(`Rate by ${noun}`, perSecond, 0.1),
    plot(`Errors by ${noun}`, percent, 0.01),
    plot(`Latency by ${noun}, p95`, latency, 1, true),
  ];
  const heading = el("h2"),
    cards = el("ul", { class: "totals versions" }),
    section = el(
      "section",
      { hidden: true },
      heading,
      cards,
      el(
        "div",
        { class: "plots" },
        plots.map((one) => one.figure),
      ),
    );
  return {
    section,
    cards,
    show(found, marks) {
      const active = (found?.Series || [])
        .map((one) => ({ name: one.Name || `no ${noun}`, points: one.Points, sum: total(one.Points) }))
        .filter((one) => callsOf(one.sum));
      const shown = active
        .sort((a, b) => callsOf(b.sum) - callsOf(a.sum))
        .slice(0, MAX_CURVES)
        .sort((a, b) => a.name.localeCompare(b.name));
      section.hidden = !shown.length;
      heading.textContent =
        title + (active.length > shown.length ? ` (the busiest ${shown.length} of ${active.length})` : "");
      for (const [at, measure] of [rateOf, part("Errors"), (point) => point.P95].entries())
        plots[at].show({
          start: Date.parse(found?.Start),
          step: 1000 * found?.Step,
          marks,
          curves: shown
            .map((one, number) => curve(one.name, `series-${number}`, one.points, measure))
            .filter((one) => one.values.some(Number.isFinite)),
        });
      return shown;
    },
  };
}

/**
 * The versions of a service side by side. `wholes` has each one's figures over the whole period, for its percentiles.
 */
function versionCards(shown, wholes) {
  const all = shown.reduce((sum, one) => sum + callsOf(one.sum), 0);
  return shown.map(({ name, sum }, number) => {
    const points = wholes?.Series?.find((one) => one.Name === name)?.Points.filter(callsOf),
      p95 = points?.length === 1 ? points[0].P95 : null;
    const fact = (value, words, kind = "") =>
      el("span", {}, el("b", { class: kind }, value), el("span", { class: "soft" }, words));
    return el(
      "li",
      { class: "card", "data-name": name },
      el("span", { class: "name" }, el("i", { class: `series-${number}` }), name),
      el(
        "div",
        {},
        fact(percent(callsOf(sum) / all), "of calls"),
        fact(perSecond(rateOf(sum)), "rate"),
        fact(percent(shareOf(sum)), "errors", `errors ${severity(sum)}`),
        Number.isFinite(p95) ? fact(latency(p95), "p95") : null,
      ),
    );
  });
}

/** Series without the points before the statistics began, which would squeeze a short history into a corner. */
function trimmed(found, start) {
  const first = Date.parse(found.Start),
    step = 1000 * found.Step,
    cut = Math.max(0, Math.floor((start - first) / step) || 0);
  return {
    ...found,
    Start: new Date(first + cut * step).toISOString(),
    Series: found.Series?.map((one) => ({ ...one, Points: one.Points.slice(cut) })),
  };
}

async function load(name, since, signal) {
  const query = `since=${since}&service=${enc(name)}`,
    overall = readPairs(since, `&service=${enc(name)}&by=pair`, signal);
  const series = async (by, points = POINTS) =>
    trimmed(await read(`series?${query}&points=${points}${by && `&by=${by}`}`, signal), (await overall).start);
  const [{ pairs, caveat }, detailed, services, whole, changes] = await Promise.all([
    overall,
    read(`pairs?${query}`, signal),
    read(`services?${query}`, signal),
    series(""),
    read(`changes?${query}`, signal).catch(() => null),
  ]);
  const to = (rows) => (rows || []).filter((pair) => endOf(pair, "Destination") === name),
    from = (rows) => (rows || []).filter((pair) => endOf(pair, "Source") === name);
  const routes = from(detailed).filter((pair) => pair.Route),
    hasSubsets = to(detailed).some((pair) => pair.Subset);
  const [bySubset, subsetTotals, byRoute, byUpstream] = await Promise.all([
    hasSubsets && series("subset"),
    hasSubsets && series("subset", 1),
    routes.length && series("route"),
    !routes.length && from(pairs).length && series("destination"),
  ]);
  return {
    callers: to(pairs),
    upstreams: from(pairs),
    routes,
    caveat,
    own: services?.[0],
    whole,
    changes,
    bySubset,
    subsetTotals,
    byRoute,
    byUpstream,
  };
}

export function traffic(body, name, signal) {
  const period = periodChoice("15m"),
    caveat = el("span", { class: "soft" }),
    top = el("div"),
    tables = el("div"),
    content = el("div", { class: "traffic", hidden: true });
  const plots = {
    rate: plot("Requests", perSecond, 0.1),
    errors: plot("Errors and denials", percent, 0.01),
    latency: plot("Latency", latency, 1, true),
    connections: plot("TCP connections opened", perSecond, 0.1),
    bytes: plot("TCP data", (value) => `${bytes(value)}/s`, 10),
  };
  const versions = comparison("Versions", "version"),
    routes = comparison("Calls by route", "route"),
    upstreams = comparison("Calls to upstreams", "upstream");
  const { rate, errors, latency: latencies, connections, bytes: data } = plots,
    history = el("div");
  content.append(
    top,
    el(
      "div",
      { class: "plots" },
      [rate, connections, errors, latencies, data].map((one) => one.figure),
    ),
    versions.section,
    routes.section,
    upstreams.section,
    tables,
    history,
  );
  body.append(el("div", { class: "period" }, caveat, period), content);
  const loaded = loading(body, "the traffic");

  period.addEventListener(
    "input",
    poll(
      signal,
      () => load(name, period.value, signal),
      (found, why) => {
        loaded();
        content.hidden = !found;
        caveat.textContent =
          why || [found.caveat, !found.changes && "Changes are not available."].filter(Boolean).join(" ");
        if (!found) return;
        const { own, whole } = found,
          points = whole.Series?.[0]?.Points || [],
          missing = own?.Missing || [],
          changes = found.changes || [];
        const marks = changes
          .filter((one) => Object.hasOwn(MARKS, one.Kind))
          .map((one) => ({ time: Date.parse(one.Time), kind: one.Kind, text: one.Text }));
        const isHttp = own?.Requests > 0,
          isTcp = own?.Connections > 0 || own?.BytesSent > 0 || own?.BytesReceived > 0;
        top.replaceChildren(
          missing.length
            ? el(
                "p",
                { class: "note warn" },
                `${conditionOf(null, own).silent}: `,
                missing
                  .slice(0, 5)
                  .map((one) => `${one.ID} on ${one.Node}`)
                  .join(", "),
                missing.length > 5 ? ", …" : "",
                ". The figures may be incomplete.",
              )
            : "",
          isHttp || isTcp
            ? el("ul", { class: "totals" }, tiles(own))
            : found.upstreams.length
              ? el("p", { class: "soft" }, "No calls to this service in this period.")
              : empty(
                  own?.Seconds
                    ? "No calls in this period."
                    : own?.Proxies
                      ? "No proxy of this service has reported in this period."
                      : "No traffic is known. Calls are counted by the proxies of the mesh.",
                ),
          tcpNote([own]),
        );
        const show = (one, isWanted, ...curves) =>
          one.show({
            start: Date.parse(whole.Start),
            step: 1000 * whole.Step,
            marks,
            curves: isWanted ? curves.map(([label, kind, measure]) => curve(label, kind, points, measure)) : [],
          });
        show(rate, isHttp, ["requests", "series-0", per("Requests")]);
        show(
          errors,
          isHttp || isTcp,
          ["errors", own?.Errors ? "failed" : "series-4", part("Errors")],
          ...(own?.Denied ? [["denied", "denied", part("Denied")]] : []),
          ...(own?.Audited ? [["audited", "series-2", part("Audited")]] : []),
        );
        show(
          latencies,
          isHttp,
          ...PERCENTILES.map((field, at) => [field.toLowerCase(), `series-${at}`, (point) => point[field]]),
        );
        show(connections, isTcp, ["connections", "series-0", per("Connections")]);
        show(
          data,
          isTcp,
          ["from callers", "series-0", per("BytesSent")],
          ["to callers", "series-1", per("BytesReceived")],
        );
        versions.cards.replaceChildren(...versionCards(versions.show(found.bySubset, marks), found.subsetTotals));
        routes.show(found.byRoute, marks);
        upstreams.show(found.byUpstream, marks);
        const routeRows = found.routes.map((pair) => [
          pair.Route,
          [`${pair.Route} → `, endLink(endOf(pair, "Destination"), "traffic"), pair.Subset && ` · ${pair.Subset}`],
          pair,
        ]);
        redrawn(tables, () =>
          tables.replaceChildren(
            table("Routes", "Route", routeRows),
            table("Callers", "Caller", pairRows(found.callers, "Source")),
            table("Upstreams", "Upstream", pairRows(found.upstreams, "Destination")),
            isTcp && !isHttp ? "" : tcpNote([...found.callers, ...found.upstreams]),
          ),
        );
        history.replaceChildren(
          ...(changes.length
            ? [
                el(
                  "h2",
                  {},
                  "Changes",
                  changes.length > MAX_CHANGES ? ` (the latest ${MAX_CHANGES} of ${changes.length})` : "",
                ),
                el(
                  "ul",
                  { class: "rows changed" },
                  changes
                    .slice(0, MAX_CHANGES)
                    .map((one) =>
                      el(
                        "li",
                        {},
                        el(
                          "span",
                          { class: "soft", "aria-hidden": "true" },
                          Object.hasOwn(MARKS, one.Kind) ? MARKS[one.Kind] : "·",
                        ),
                        el("span", {}, one.Text),
                        el("span", { class: "soft" }, when(one.Time)),
                      ),
                    ),
                ),
              ]
            : []),
        );
      },
    ),
  );
}
