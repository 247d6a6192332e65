// The overview: what fails, newest first and once per cause; every service at a glance; the servers; what changed.

import { follow, json } from "./api.js";
import { checkup } from "./checkup.js";
import { output } from "./checks.js";
import { count, el, empty, link, plain, reason, sign, state } from "./dom.js";
import { SOON_DAYS, daysLeft, lasting } from "./expiry.js";
import { enc, place } from "./place.js";
import { health, isShown } from "./services.js";

const MAX_CAUSES = 10, MAX_NAMED = 8, MAX_TILES = 120, MAX_CHANGES = 30;

/** Failing checks that say the same of several instances are one cause. Aliases only repeat what others say. */
export function causes(checks) {
  const found = new Map();
  for (const check of checks) {
    if (check.Type === "alias") continue;
    const key = JSON.stringify([check.Name, check.Status, check.Output]);
    const cause = found.get(key) || { ...check, on: [] };
    cause.on.push(check);
    cause.ModifyIndex = Math.max(cause.ModifyIndex, check.ModifyIndex);
    found.set(key, cause);
  }
  const rank = (cause) => (cause.Status === "critical" ? 0 : 1);
  return [...found.values()].sort((a, b) => rank(a) - rank(b) || b.ModifyIndex - a.ModifyIndex);
}

const victim = (check) => el("span", {}, check.ServiceName && [link(`services/${enc(check.ServiceName)}`, check.ServiceID), " on "],
  link(`nodes/${enc(check.Node)}`, check.Node));

function causeRow(cause) {
  const more = cause.on.length - MAX_NAMED;
  return el("li", {}, state(cause.Status), el("span", { class: "name" }, cause.Name),
    el("span", { class: "victims" }, cause.on.slice(0, MAX_NAMED).map(victim), more > 0 && `and ${more} more`),
    output(cause, 600));
}

const ailment = (server) => (server.NodeStatus === "alive" ? `It lags behind the leader, and last heard from it ${server.LastContact} ago. Check its log and load.`
  : `The other servers cannot reach it (${server.NodeStatus}). Start it again, or remove it: lictor force-leave ${server.Name}`);

/** The versions of lictor that this datacenter's members run, by name. Servers elsewhere show that of the compatible Consul. */
async function readReleases(signal) {
  if (place.dc && place.dc !== place.own) return new Map();
  const members = await json("GET", "/v1/agent/members", { signal }).catch(() => []);
  return new Map(members.flatMap(({ Name: name, Tags: tags }) => (tags.build?.includes(":lictor-") ? [[name, `lictor ${tags.build.split(":lictor-")[1]}`]] : [])));
}

function servers(box, found, releases) {
  const rows = Object.values(found.Servers || {}).sort((a, b) => a.Name.localeCompare(b.Name));
  const versionOf = (row) => releases.get(row.Name) ?? `version ${row.Version}`;
  const versions = new Set(rows.map(versionOf));
  const spare = found.FailureTolerance;
  box.replaceChildren(
    el("p", { class: "soft" }, spare ? `The cluster survives the loss of ${count(spare, "more server")}.`
      : rows.length === 1 ? "This is the only server: if it fails, the cluster stops." : "If another server fails, the cluster stops."),
    versions.size > 1 ? el("p", { class: "note" }, `The servers run different versions: ${[...versions].join(", ")}.`) : "",
    el("ul", { class: "rows" }, rows.map((row) => el("li", {}, state(row.Healthy ? "passing" : "critical", row.Healthy ? "healthy" : "unhealthy"),
      el("span", { class: "name" }, row.Name), row.Status === "leader" ? el("span", { class: "tag strong" }, "leader") : el("span", { class: "tag" }, row.Status),
      el("span", { class: "soft" }, versionOf(row)),
      el("span", { class: "soft", title: row.StableSince }, `since ${new Date(row.StableSince).toLocaleString()}`), row.Healthy ? null : reason(ailment(row))))));
}

// What changed while somebody looked: the catalog keeps no times.
const changes = [];
function noteChanges(before, now) {
  const old = new Map(before.map((row) => [row.Name, row])), time = new Date();
  const say = (row, status, text) => changes.unshift({ dc: place.dc, ns: place.ns, name: row.Name, status, text, time });
  for (const row of now) {
    const was = old.get(row.Name);
    old.delete(row.Name);
    if (!was) say(row, health(row), "registered");
    else if (health(was) !== health(row)) say(row, health(row), `was ${health(was)}`);
    else if (was.InstanceCount !== row.InstanceCount) say(row, health(row), `${was.InstanceCount} → ${count(row.InstanceCount, "instance")}`);
  }
  for (const row of old.values()) say(row, "critical", "deregistered");
  changes.length = Math.min(changes.length, MAX_CHANGES);
}

export function overview(main, parts, signal) {
  const summary = el("p", { class: "lead", role: "status" }), failing = el("div"), tiles = el("div"), cluster = el("div"), roots = el("div"), recent = el("div");
  const checks = el("section", {}, el("h2", {}, "Failing checks"), failing);
  main.append(el("h1", {}, "Overview"), summary, checks, el("section", {}, el("h2", {}, "Services"), tiles),
    el("div", { class: "halves" }, el("section", {}, el("h2", {}, "Servers"), roots, cluster), el("section", {}, el("h2", {}, "Recent changes"), recent)));
  // What keeps the cluster from working comes first, what only deserves attention below the checks.
  const checkAgain = checkup(signal, (box, urgent) => { if (urgent) checks.before(box); else checks.after(box); });
  const filter = enc('Status != "passing"');
  // Nothing fails also where nothing can be seen, so what is well is said only once there are services to see.
  let shown = null, sees = false, most = MAX_CAUSES;
  const judge = () => {
    if (!shown || !(shown.length || sees)) { summary.textContent = ""; failing.replaceChildren(); return; }
    const all = causes(shown), more = all.length - most, bad = all.filter((one) => one.Status === "critical").length;
    summary.textContent = !all.length ? "All checks are passing."
      : `Failing checks: ${[bad && `${bad} critical`, all.length > bad && count(all.length - bad, "warning")].filter(Boolean).join(", ")}.`;
    failing.replaceChildren(all.length ? el("ul", { class: "rows" }, all.slice(0, most).map(causeRow)) : empty("✓ No failing checks"),
      more > 0 ? el("p", { class: "actions" }, el("button", { type: "button", onclick: () => { most = all.length; judge(); } }, `Show ${count(more, "more problem")}`)) : "");
  };
  follow(`/v1/health/state/any?filter=${filter}`, signal, (found) => { shown = found || []; judge(); }, { into: failing, what: "the checks" });
  let before = null;
  const here = () => changes.filter((one) => one.dc === place.dc && one.ns === place.ns);
  const drawChanges = () => recent.replaceChildren(here().length ? el("ul", { class: "rows" }, here().map((one) => el("li", {},
    state(one.status), el("span", { class: "name" }, one.name), el("span", { class: "soft" }, one.text),
    el("time", { class: "soft", datetime: one.time.toISOString(), title: one.time.toISOString() }, one.time.toLocaleTimeString()))))
    : empty("Nothing has changed since you opened this page."));
  drawChanges();
  follow("/v1/internal/ui/services?reasons", signal, (found) => {
    sees = Boolean(found?.length);
    judge();
    const rows = (found || []).filter(isShown).sort((a, b) => rankOf(a) - rankOf(b) || a.Name.localeCompare(b.Name));
    if (before) noteChanges(before, rows);
    before = rows;
    drawChanges();
    if (!rows.length) return tiles.replaceChildren(empty("No services yet. Register one and it appears here."));
    tiles.replaceChildren(el("ul", { class: "tiles" }, rows.slice(0, MAX_TILES).map((row) => el("li", { class: health(row), title: row.Reason && plain(row.Reason) },
      sign(health(row)), link(`services/${enc(row.Name)}`, row.Name)))),
    rows.length > MAX_TILES ? el("p", {}, link("services", `Show all ${rows.length.toLocaleString()}`)) : "");
  }, { into: tiles, what: "the services" });
  json("GET", "/v1/connect/ca/roots", { signal }).then(({ Roots: found }) => {
    const active = found.find((one) => one.Active);
    if (active && daysLeft(active.NotAfter) < SOON_DAYS) roots.replaceChildren(el("p", { class: "note hint" }, lasting(active.NotAfter), "The mesh's root certificate expires soon. ", link("certificates", "Show certificates")));
  }, () => {});
  // Whether the cluster works depends on its servers, so a change of theirs is a reason to check again.
  let standing = null, releases = new Map();
  follow("/v1/operator/autopilot/state", signal, (found) => {
    const now = JSON.stringify(Object.values(found?.Servers || {}).map((row) => [row.Name, row.Status, row.Healthy]));
    if (standing !== null && standing !== now) checkAgain();
    standing = now;
    const draw = () => servers(cluster, found || {}, releases);
    draw();
    readReleases(signal).then((read) => { releases = read; if (standing === now) draw(); });
  }, { into: cluster, what: "the servers", fail: (error) => {
    if (!error) return;
    standing = "";
    cluster.replaceChildren(error.status === 403 ? empty("Your token needs ", el("code", {}, 'operator = "read"'), " to see the servers.") : empty(error.message));
  } });
}

const rankOf = (row) => ["critical", "warning", "passing"].indexOf(health(row));
