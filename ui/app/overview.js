// The overview: what is wrong, the worst first; every service at a glance; what changed; the servers; hints.

import { follow, json } from "./api.js";
import { followOutages, recentChanges } from "./changes.js";
import { sparkline } from "./charts.js";
import { checkup } from "./checkup.js";
import { count, el, empty, link, reason, redrawn, sign, state, when } from "./dom.js";
import { SOON_DAYS, daysLeft, lasting } from "./expiry.js";
import { enc, place } from "./place.js";
import { findProblems, problemRow, silentProxies, withoutRepeats } from "./problems.js";
import { outdatedProxies, pollProxies } from "./proxies.js";
import { emptyOrHidden, partlyHidden } from "./rights.js";
import { isShown } from "./services.js";
import {
  brief,
  callsOf,
  errorRateOf,
  errorText,
  healthyCount,
  isSleeping,
  latency,
  percent,
  poll,
  rateOf,
  rateText,
  read,
  silentNote,
  tcpNote,
} from "./stats.js";

const MAX_PROBLEMS = 4,
  MAX_TILES = 48,
  REFRESH_MS = 1000;

const ailment = (server) =>
  server.NodeStatus === "alive"
    ? `It lags behind the leader, and last heard from it ${server.LastContact} ago. Check its log and load.`
    : `The other servers cannot reach it (${server.NodeStatus}). Start it again, or remove it: lictor force-leave ${server.Name}`;

/**
 * The versions of lictor that this datacenter's members run, by name. Servers elsewhere show that of the compatible
 * Consul.
 */
async function readReleases(signal) {
  if (place.dc && place.dc !== place.own) return new Map();
  const members = await json("GET", "/v1/agent/members", { signal }).catch(() => []);
  return new Map(
    members.flatMap(({ Name: name, Tags: tags }) =>
      tags.build?.includes(":lictor-") ? [[name, `lictor ${tags.build.split(":lictor-")[1]}`]] : [],
    ),
  );
}

function servers(box, found, releases) {
  const rows = Object.values(found.Servers || {}).sort((a, b) => a.Name.localeCompare(b.Name));
  const versionOf = (row) => releases.get(row.Name) ?? `version ${row.Version}`;
  const versions = new Set(rows.map(versionOf));
  const spare = found.FailureTolerance;
  box.replaceChildren(
    el(
      "p",
      { class: "soft" },
      spare
        ? `The cluster survives the loss of ${count(spare, "more server")}.`
        : rows.length === 1
          ? "This is the only server: if it fails, the cluster stops."
          : "If another server fails, the cluster stops.",
    ),
    versions.size > 1
      ? el("p", { class: "note" }, `The servers run different versions: ${[...versions].join(", ")}.`)
      : "",
    el(
      "ul",
      { class: "rows" },
      rows.map((row) =>
        el(
          "li",
          {},
          state(row.Healthy ? "passing" : "critical", row.Healthy ? "healthy" : "unhealthy"),
          el("span", { class: "name" }, row.Name),
          row.Status === "leader"
            ? el("span", { class: "tag strong" }, "leader")
            : el("span", { class: "tag" }, row.Status),
          el("span", { class: "soft" }, versionOf(row)),
          el("span", { class: "soft" }, "since ", when(row.StableSince)),
          row.Healthy ? null : reason(ailment(row)),
        ),
      ),
    ),
  );
}

const fact = (label, value, detail) =>
  el("div", {}, el("dt", {}, label), el("dd", {}, el("strong", {}, value), el("span", { class: "soft" }, detail)));

/** The rate and the share of errors of all requests, or of all connections if there are none. */
function trafficFacts(traffic, excuse) {
  const all = [...traffic.values()].filter(callsOf),
    http = all.filter((one) => one.Requests),
    rows = http.length ? http : all;
  if (!rows.length)
    return [fact("Traffic", "–", excuse ? "statistics are not available" : "no calls in the last minute")];
  const sum = (of) => rows.reduce((total, one) => total + of(one), 0),
    rate = sum(rateOf),
    noun = http.length ? "requests" : "connections";
  return [
    fact(http.length ? "Requests" : "Connections", `${brief(rate)}/s`, "last minute"),
    fact("Errors", percent(rate && sum(errorRateOf) / rate), `of ${noun}`),
  ];
}

function tile(row, status, figures, points) {
  const hasCalls = callsOf(figures) > 0;
  return el(
    "li",
    { class: status },
    el(
      "div",
      { class: "line" },
      sign(status === "passing" && isSleeping(row) ? "sleeping" : status),
      link(`services/${enc(row.Name)}`, row.Name),
      el(
        "span",
        { class: "soft number" },
        isSleeping(row) ? "sleeping" : `${healthyCount(row)}/${row.InstanceCount} healthy`,
      ),
    ),
    hasCalls && [
      el(
        "p",
        { class: "line" },
        el("strong", {}, rateText(figures)),
        el(
          "span",
          { class: "soft" },
          figures.Errors ? errorText(figures) : Number.isFinite(figures.P95) && `p95 ${latency(figures.P95)}`,
        ),
      ),
      points && sparkline(points),
    ],
    silentNote(figures),
  );
}

export function overview(main, parts, signal) {
  const failing = el("div"),
    facts = el("dl", { class: "facts" }),
    tiles = el("div"),
    cluster = el("div"),
    roots = el("div"),
    recent = el("div");
  const top = el("div", { class: "summary" }, el("section", { "aria-label": "Problems" }, failing), facts);
  main.append(
    el("h1", {}, "Overview ", el("span", { class: "place" }, place.dc)),
    top,
    el("section", {}, el("h2", {}, "Services"), tiles),
    el(
      "div",
      { class: "halves" },
      el("section", {}, el("h2", {}, "Recent changes"), recent),
      el("section", {}, el("h2", {}, "Servers"), roots, cluster),
    ),
  );
  let rows = null,
    checks = null,
    shown = [],
    traffic = new Map(),
    series = new Map(),
    outages = new Map(),
    outdated = null,
    excuse = "",
    leader = null,
    isBroken = false,
    most = MAX_PROBLEMS;
  // Hints come last, unless they explain why the servers do not respond.
  const checkAgain = checkup(signal, (box, urgent) => {
    if (urgent && (isBroken || !rows)) top.before(box);
    else main.append(box);
  });

  const drawProblems = (problems) => {
    const more = problems.length - most,
      silent = silentProxies([...traffic.values()]);
    // Nothing fails also where nothing can be seen, so what is well is said only once there are services to see.
    if (!problems.length && !rows.length)
      return failing.replaceChildren(emptyOrHidden(["service", "node"], "checks", "No checks."));
    return failing.replaceChildren(
      el(
        "ul",
        { class: "problems" },
        problems.length
          ? problems.slice(0, most).map(problemRow)
          : el(
              "li",
              { class: "passing" },
              sign("passing"),
              el(
                "div",
                {},
                el("p", { class: "headline" }, "All services are healthy"),
                el("p", { class: "reason" }, "All checks are passing.", partlyHidden(["service", "node"], "checks")),
              ),
            ),
        outdated && problemRow(outdated),
        silent && problemRow(silent),
      ),
      more > 0
        ? el(
            "p",
            { class: "actions" },
            el(
              "button",
              {
                type: "button",
                onclick: () => {
                  most += 100;
                  draw();
                },
              },
              `Show ${count(Math.min(more, 100), "more problem")}`,
            ),
          )
        : "",
    );
  };
  const draw = () =>
    rows &&
    redrawn(main, () => {
      const problems = findProblems(rows, checks || [], traffic, outages),
        ailing = new Map(problems.filter((one) => !one.isNode).map((one, rank) => [one.name, { ...one, rank }]));
      if (checks) drawProblems(withoutRepeats(problems));
      facts.replaceChildren(
        ...(rows.length
          ? [
              fact(
                "Services",
                `${(rows.length - ailing.size).toLocaleString()} of ${rows.length.toLocaleString()}`,
                "are healthy",
              ),
              ...trafficFacts(traffic, excuse),
            ]
          : []),
        leader ? fact("Leader", leader.name, leader.detail) : "",
      );
      const rank = (row) => ailing.get(row.Name)?.rank ?? rows.length,
        quietness = (row) => (callsOf(traffic.get(row.Name)) ? 0 : traffic.get(row.Name)?.Missing?.length ? 2 : 1);
      shown = rows
        .toSorted((a, b) => rank(a) - rank(b) || quietness(a) - quietness(b) || a.Name.localeCompare(b.Name))
        .slice(0, MAX_TILES);
      if (!rows.length)
        return tiles.replaceChildren(
          emptyOrHidden(["service", "node"], "services", "No services yet. Register one and it appears here."),
        );
      return tiles.replaceChildren(
        el(
          "ul",
          { class: "wall" },
          shown.map((row) =>
            tile(row, ailing.get(row.Name)?.status || "passing", traffic.get(row.Name), series.get(row.Name)),
          ),
        ),
        tcpNote(shown.map((row) => traffic.get(row.Name))),
        rows.length > MAX_TILES ? el("p", {}, link("services", `Show all ${rows.length.toLocaleString()}`)) : "",
      );
    });

  const readSeries = async () => {
    const names = shown.filter((row) => callsOf(traffic.get(row.Name))).map((row) => `&service=${enc(row.Name)}`);
    const found = names.length
      ? await read(`series?since=15m&points=45${names.join("")}`, signal).catch(() => null)
      : null;
    // While the history is young, it fills the whole width.
    const all = found?.Series || [],
      first = Math.min(...all.map((one) => (one.Points || []).findIndex(Boolean)).filter((at) => at >= 0));
    series = new Map(all.map((one) => [one.Service, (one.Points || []).slice(first)]));
    draw();
  };
  poll(
    signal,
    () => read("services?since=1m", signal),
    (found, why) => {
      traffic = new Map((found || []).map((one) => [one.Service, one]));
      excuse = why;
      draw();
      readSeries();
    },
  );
  pollProxies("outdated", signal, (found) => {
    outdated = outdatedProxies(found);
    draw();
  });
  const refreshers = [
    recentChanges(recent, signal),
    followOutages(signal, (found) => {
      outages = found;
      draw();
    }),
  ];
  let timer = 0;
  const refresh = () => {
    if (timer) return;
    timer = setTimeout(() => {
      timer = 0;
      for (const ask of refreshers) ask();
    }, REFRESH_MS);
  };
  follow(
    `/v1/health/state/any?filter=${enc('Status != "passing" and ServiceID == ""')}`,
    signal,
    (found) => {
      checks = found || [];
      draw();
    },
    { into: failing, what: "the checks" },
  );
  follow(
    "/v1/internal/ui/services?local&reasons",
    signal,
    (found) => {
      const isFirst = !rows;
      rows = (found || []).filter(isShown);
      draw();
      if (isFirst) readSeries();
      else refresh();
    },
    { into: tiles, what: "the services" },
  );
  json("GET", "/v1/connect/ca/roots", { signal }).then(
    ({ Roots: found }) => {
      const active = found.find((one) => one.Active);
      if (active && daysLeft(active.NotAfter) < SOON_DAYS)
        roots.replaceChildren(
          el(
            "p",
            { class: "note hint" },
            lasting(active.NotAfter),
            "The mesh's root certificate expires soon. ",
            link("certificates", "Show certificates"),
          ),
        );
    },
    () => {},
  );
  // Whether the cluster works depends on its servers, so a change of theirs is a reason to check again.
  let standing = null,
    releases = new Map();
  follow(
    "/v1/operator/autopilot/state",
    signal,
    (found) => {
      const now = JSON.stringify(Object.values(found?.Servers || {}).map((row) => [row.Name, row.Status, row.Healthy]));
      if (standing !== null && standing !== now) checkAgain();
      standing = now;
      const all = Object.values(found?.Servers || {});
      leader = {
        name: all.find((row) => row.Status === "leader")?.Name ?? "none",
        detail: `${all.filter((row) => row.Healthy).length} of ${count(all.length, "server")} up`,
      };
      isBroken = false;
      draw();
      const drawServers = () => servers(cluster, found || {}, releases);
      drawServers();
      readReleases(signal).then((versions) => {
        releases = versions;
        if (standing === now) drawServers();
      });
    },
    {
      into: cluster,
      what: "the servers",
      fail: (error) => {
        if (!error) return;
        if (error.status !== 403 && !isBroken && standing !== null) checkAgain();
        standing = "";
        isBroken = error.status !== 403;
        leader = isBroken ? { name: "unknown", detail: "the servers do not respond" } : null;
        draw();
        cluster.replaceChildren(
          isBroken
            ? empty(reason(error.message))
            : empty("Your token needs ", el("code", {}, 'operator = "read"'), " to see the servers."),
        );
      },
    },
  );
}
