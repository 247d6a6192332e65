// The traffic statistics of the servers: polling them, and their figures in words.

import { call } from "./api.js";
import { sparkline } from "./charts.js";
import { count, el, link, withCode } from "./dom.js";
import { enc } from "./place.js";

const POLL_MS = 10_000,
  MAX_SERIES = 100;
/** Shares of failed calls from which traffic is shown as a warning and as failing. */
export const WARNING = 0.01,
  FAILING = 0.05;

export const callsOf = (figures) => (figures ? figures.Requests + figures.Connections : 0);
export const hasTraffic = (figures) => Boolean(callsOf(figures) || figures?.BytesSent || figures?.BytesReceived);
export const rateOf = (figures) => (figures?.Seconds ? callsOf(figures) / figures.Seconds : 0);
export const shareOf = (figures, field = "Errors") => (callsOf(figures) ? figures[field] / callsOf(figures) : 0);
export const errorRateOf = (figures) => rateOf(figures) * shareOf(figures);
export const severity = (figures) =>
  shareOf(figures) >= FAILING ? "critical" : shareOf(figures) >= WARNING ? "warning" : "passing";
/** The instances of a row of `/v1/internal/ui/services?reasons` that have no critical check. */
export const healthyCount = (row) => row.HealthyInstances ?? (row.ChecksCritical ? 0 : row.InstanceCount);
/** Whether all instances of a service are stopped until its next call, and nothing is wrong with it. */
export const isSleeping = (row) =>
  row?.SleepingInstances > 0 &&
  row.SleepingInstances === row.InstanceCount &&
  !row.ChecksCritical &&
  !row.ChecksWarning;

/** A number in few characters, which is zero only if it is. */
export const brief = (value) =>
  value >= 999_500
    ? `${+(value / 1e6).toFixed(1)}M`
    : value >= 999.5
      ? `${+(value / 1e3).toFixed(1)}k`
      : value && value < 0.01
        ? "<0.01"
        : String(+value.toFixed(value >= 10 ? 0 : value >= 1 ? 1 : 2));
export const percent = (share) =>
  share && share < 0.001 ? "<0.1%" : `${+(100 * share).toFixed(share < 0.1 || share > 0.99 ? 1 : 0)}%`;
export const latency = (ms) => (ms >= 999.5 ? `${brief(ms / 1000)} s` : `${brief(ms)} ms`);
export const rateText = (figures) => `${brief(rateOf(figures))} ${figures.Requests ? "req" : "conn"}/s`;
export const errorText = (figures) =>
  el("span", { class: `errors ${severity(figures)}` }, `${percent(shareOf(figures))} errors`);

/** Rate, errors, denials and latency in one line. */
export function summary(figures) {
  if (!callsOf(figures)) return [hasTraffic(figures) ? "open connections" : "no calls"];
  return [
    el("span", {}, rateText(figures)),
    errorText(figures),
    figures.Denied && el("span", { class: "denials" }, `${percent(shareOf(figures, "Denied"))} denied`),
    Number.isFinite(figures.P95) && el("span", {}, `p95 ${latency(figures.P95)}`),
  ]
    .filter(Boolean)
    .flatMap((part, at) => (at ? [" · ", part] : [part]));
}

/** Marks a service whose figures lack those of some proxies. */
export const silentNote = (figures) =>
  figures?.Missing?.length
    ? el("span", { class: "silent" }, `${count(figures.Missing.length, "proxy", "proxies")} silent`)
    : null;

const TCP_LIMIT =
  "TCP figures (conn/s) cannot see failed requests. For HTTP behind Envoy, use " +
  "`lictor services register -protocol=http` or service-defaults.";
/** What the figures cannot show, if any of them are those of TCP. */
export const tcpNote = (rows) =>
  rows.some((figures) => hasTraffic(figures) && !figures.Requests)
    ? el("p", { class: "soft tcp" }, withCode(TCP_LIMIT))
    : "";

/** The answer of a route below `/v1/traffic/`. */
export const read = async (path, signal) => (await call("GET", `/v1/traffic/${path}`, { signal })).json();

const excuse = (error) =>
  error.status === 403
    ? "Your token may not see traffic statistics."
    : error.status === 501
      ? `Traffic is not shown: ${error.message.trim().replace(/\.$/, "")}.`
      : "Traffic statistics are not available right now.";

/**
 * Calls `render(await load(), "")` now and every ten seconds while the page is visible, or `render(null, sentence)` if
 * there are no statistics. Returns a function that does so at once, and discards the answer that is under way.
 */
export function poll(signal, load, render) {
  let timer = 0,
    latest = 0;
  const ask = async () => {
    clearTimeout(timer);
    if (signal.aborted || document.hidden) return;
    latest += 1;
    const own = latest,
      [found, why] = await load().then(
        (value) => [value, ""],
        (error) => [null, excuse(error)],
      );
    if (signal.aborted || own !== latest) return;
    timer = setTimeout(ask, POLL_MS);
    render(found, why);
  };
  document.addEventListener("visibilitychange", ask, { signal });
  ask();
  return ask;
}

/** The total of a series' points; percentiles cannot be added. */
export function total(points) {
  const sum = { Requests: 0, Connections: 0, Errors: 0, Denied: 0, Seconds: 0 };
  for (const point of points) for (const field of Object.keys(sum)) sum[field] += point?.[field] || 0;
  return sum;
}

const recent = (names, signal) =>
  read(`series?since=15m&points=30${names.map((name) => `&service=${enc(name)}`).join("")}`, signal);

/**
 * Sparklines for a list: `trend(name)` is the cell of a service, filled while it is on the screen; `note` says why none
 * is, or what they cannot show.
 */
export function trends(signal) {
  const visible = new Set(),
    known = new Map(),
    note = el("div");
  const show = (cell) => {
    const points = known.get(cell.dataset.service) || [],
      sum = total(points);
    cell.replaceChildren(...(callsOf(sum) ? [sparkline(points), el("span", {}, rateText(sum)), errorText(sum)] : []));
  };
  let timer = 0;
  const refresh = poll(
    signal,
    async () => {
      const names = [...new Set([...visible].map((cell) => cell.dataset.service))].slice(0, MAX_SERIES);
      return names.length ? (await recent(names, signal)).Series || [] : [];
    },
    (series, why) => {
      known.clear();
      for (const one of series || []) known.set(one.Service, one.Points || []);
      note.replaceChildren(why ? el("p", { class: "soft" }, why) : tcpNote([...known.values()].map(total)));
      visible.forEach(show);
    },
  );
  const observer = new IntersectionObserver((entries) => {
    for (const { target, isIntersecting } of entries)
      if (isIntersecting) visible.add(target);
      else visible.delete(target);
    if ([...visible].every((cell) => known.has(cell.dataset.service))) return;
    clearTimeout(timer);
    timer = setTimeout(refresh, 80);
  });
  signal.addEventListener("abort", () => observer.disconnect());
  return {
    note,
    trend(name) {
      const cell = el("span", { class: "trend soft", "data-service": name, title: "Calls in the last 15 minutes" });
      show(cell);
      observer.observe(cell);
      return cell;
    },
  };
}

/** The recent calls to a service in one line, which leads to its graphs; hidden while there are none. */
export function glance(name, signal) {
  const box = el("p", { class: "glance card", hidden: true }),
    figures = el("span");
  box.append(figures, link(`services/${enc(name)}/traffic`, "Show graphs"));
  poll(
    signal,
    () => recent([name], signal),
    (found) => {
      const points = found?.Series?.[0]?.Points || [],
        sum = total(points);
      box.hidden = !callsOf(sum);
      figures.replaceChildren(
        sparkline(points),
        el("strong", {}, summary(sum)),
        el("span", { class: "soft" }, "in the last 15 minutes"),
        tcpNote([sum]),
      );
    },
  );
  return box;
}
