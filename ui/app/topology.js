// Who calls a service and whom it calls. Each line bears what intentions decide, and changes it.

import { call, follow } from "./api.js";
import { count, el, empty, link, reason, redrawn, serviceLink, sign } from "./dom.js";
import { graph } from "./graph.js";
import { edgeKey, followRates } from "./metrics.js";
import { pageOf } from "./intention.js";
import { enc, place, qualified } from "./place.js";
import { health } from "./services.js";
import { commandOf, whyButton } from "./why.js";

const LIMIT = 40;
// Where it is not a sidecar's registration that names an upstream, intentions alone tell that a call is possible.
const SOURCES = { "default-allow": "allowed by default", "specific-intention": "allowed by an intention",
  "wildcard-intention": "allowed by an intention for all services" };

// Where not all have room, those with problems come first.
const RANK = { critical: 0, warning: 1, passing: 2 };
const sorted = (rows) => (rows || []).map((row) => ({ ...row, Name: qualified(row.Name, row.Namespace) })).sort((a, b) => Number(a.Intention.Allowed) - Number(b.Intention.Allowed) || RANK[health(a)] - RANK[health(b)]);

export function topology(body, name, signal) {
  const note = el("div", { role: "status" }), picture = el("div"), answer = el("div");
  const explain = (found) => { answer.replaceChildren(found); found.scrollIntoView({ block: "nearest" }); };
  body.append(note, picture, answer);
  const decide = async (source, destination, action) => {
    if (action === "deny" && !confirm(`Deny all new connections from ${source} to ${destination}?`)) return;
    try {
      await call("PUT", `/v1/connect/intentions/exact?source=${enc(source)}&destination=${enc(destination)}`, { body: JSON.stringify({ Action: action }) });
      note.replaceChildren(el("p", { class: "note good" }, `${source} → ${destination}: ${action === "allow" ? "allowed" : "denied"}.`));
    } catch (error) { note.replaceChildren(el("p", { class: "note bad", role: "alert" }, error.message)); }
  };

  const verdict = (source, destination, intention) => {
    if (intention.HasPermissions) {
      const label = link(pageOf(source, destination), "HTTP rules");
      label.className = "verdict warning";
      return label;
    }
    const allowed = intention.Allowed, next = allowed ? "deny" : "allow";
    return el("button", { type: "button", class: `verdict ${allowed ? "passing" : "critical"}`, onclick: () => decide(source, destination, next), "data-key": `${source} ${destination}`,
      "aria-label": `${source} to ${destination} is ${allowed ? "allowed" : "denied"}: ${next} it`, title: `Click to ${next}` }, allowed ? "allowed" : "denied");
  };
  // What Prometheus says of each edge goes into the box at its end, whichever comes first.
  let told = new Map(), lines = new Map();
  const tell = () => { for (const [key, line] of lines) line.textContent = told.get(key) || ""; };
  const rate = (source, destination) => {
    const line = el("div", { class: "soft rate" });
    lines.set(edgeKey(source, destination), line);
    return line;
  };
  followRates(name, signal, (found) => { told = found; tell(); });
  const end = (row, source, destination) => el("div", { class: "box" }, el("div", { class: "line" }, sign(health(row)), serviceLink(row.Name, "topology")),
    el("div", { class: "soft" }, count(row.InstanceCount, "instance"), row.Datacenter && row.Datacenter !== (place.dc || place.own) ? ` in ${row.Datacenter}` : "", row.Source in SOURCES ? `; ${SOURCES[row.Source]}` : ""), reason(row.Reason),
    rate(source, destination), whyButton(source, destination, explain, signal));

  follow(`/v1/internal/ui/service-topology/${enc(name)}?kind=&reasons`, signal, (found) => {
    const callers = sorted(found?.Downstreams), upstreams = sorted(found?.Upstreams);
    if (!callers.length && !upstreams.length) {
      return picture.replaceChildren(empty("No callers or upstreams yet. This page shows services whose sidecars have upstreams."));
    }
    const middle = el("div", { class: "box own" }, el("strong", {}, name), el("div", { class: "soft" }, found.Protocol || "tcp")), edges = [];
    lines = new Map();
    const kind = (row) => (row.Intention.HasPermissions ? "partly" : row.Intention.Allowed ? "allowed" : "denied");
    const left = callers.slice(0, LIMIT).map((row) => {
      const label = verdict(row.Name, name, row.Intention), whole = el("div", { class: "end" }, end(row, row.Name, name), label);
      edges.push({ from: label, to: middle, kind: kind(row) });
      return whole;
    });
    const right = upstreams.slice(0, LIMIT).map((row) => {
      const label = verdict(name, row.Name, row.Intention), whole = el("div", { class: "end" }, label, end(row, name, row.Name));
      edges.push({ from: middle, to: label, kind: kind(row) });
      return whole;
    });
    const head = (text, rows) => el("h2", {}, text, rows.length > LIMIT ? ` (${LIMIT} of ${rows.length})` : "");
    const refused = [...callers.map((row) => [row, row.Name, name]), ...upstreams.map((row) => [row, name, row.Name])].filter(([row]) => kind(row) !== "allowed");
    redrawn(picture, () => picture.replaceChildren(graph([[head("Callers", callers), left.length ? left : empty("None.")], [middle],
      [head("Upstreams", upstreams), right.length ? right : empty("None.")]], edges),
    refused.length ? el("section", {}, el("h2", {}, "Find out why on the command line"), refused.slice(0, 5).map(([, a, b]) => commandOf(a, b))) : ""));
    tell();
  }, { into: picture, what: "the callers and upstreams" });
}
