// The mesh as a whole. It is filtered and grouped before anything is drawn, so that a thousand services stay a picture
// that one can read: services whose names begin alike are one box until somebody opens it. The same as a table.

import { follow } from "./api.js";
import { count, el, empty, fill, reason, redrawn, serviceLink, sign, state } from "./dom.js";
import { graph, passage } from "./graph.js";
import { layers } from "./layers.js";
import { healthFilter } from "./listing.js";
import { edgeKey, followRates } from "./metrics.js";
import { enc, place, qualified, unqualified } from "./place.js";
import { health, isShown } from "./services.js";

const LIMIT = 40, MAX_TEXTS = 30;
const RANK = { critical: 0, warning: 1, passing: 2 };
const WORDS = { allowed: ["passing", "allowed"], denied: ["critical", "denied"], partly: ["warning", "HTTP rules"] };

const nameOf = (service) => qualified(service.Name, service.Namespace);
const endsOf = (call) => [qualified(call.Source, call.SourceNS), qualified(call.Destination, call.DestinationNS)];

/** Services in boxes: each alone, or with those whose names begin alike until that group is opened. */
export function grouped(names, opened) {
  const groups = Map.groupBy(names, (name) => name.split(/[-_.]/)[0]), boxOf = new Map();
  const alone = names.length <= LIMIT;
  for (const [stem, members] of groups) for (const name of members) boxOf.set(name, alone || members.length < 3 || opened.has(stem) ? name : `${stem}\n`);
  return boxOf;
}

export function map(main, parts, signal) {
  const search = el("input", { type: "search", "aria-label": "Search the map", placeholder: "Search services, with their callers and upstreams" });
  const status = healthFilter();
  const view = el("select", { "aria-label": "Show as" }, [["picture", "Graph"], ["table", "Table"]].map(([value, text]) => el("option", { value }, text)));
  if (matchMedia("(max-width: 900px)").matches) view.value = "table";
  const total = el("p", { class: "soft", role: "status" }), holder = el("div"), opened = new Set();
  main.append(el("h1", {}, "Map"), el("div", { class: "filters" }, search, status.control, view), total, holder);
  let own = null, foreign = null, services = new Map(), registered = null, calls = [], verdicts = new Map(), rates = new Map(), picture = null;

  const chosen = () => {
    const text = search.value.trim().toLowerCase(), wanted = (name) => name.toLowerCase().includes(text) && status.fits(health(services.get(name)));
    return text || status.control.value !== "any health" ? calls.filter(([a, b]) => wanted(a) || wanted(b)) : calls;
  };
  const rateOf = (a, b) => rates.get(edgeKey(a, b)) || "", verdictOf = (a, b) => verdicts.get(edgeKey(a, b));

  const table = (shown) => {
    const body = el("tbody");
    fill(body, shown.map(([a, b]) => [a, b, verdictOf(a, b), rateOf(a, b), health(services.get(a)), health(services.get(b)), services.get(a).Reason, services.get(b).Reason]), ([a, b, kind, rate, first, second, why, whyNot]) => el("tr", {},
      el("td", {}, sign(first), " ", serviceLink(a, "topology"), reason(why)), el("td", { class: "called" }, sign(second), " ", serviceLink(b, "topology"), reason(whyNot)), el("td", {}, state(...WORDS[kind])), el("td", { class: "number" }, rate)));
    return el("div", { class: "scroll", tabIndex: 0, role: "region", "aria-label": "Connections" }, el("table", {}, el("thead", {}, el("tr", {}, ["Caller", "Upstream", "Intentions", "Traffic"].map((one) => el("th", { scope: "col" }, one)))), body));
  };

  const drawn = (shown) => {
    const boxOf = grouped([...new Set(shown.flat())], opened), members = Map.groupBy(boxOf.keys(), (name) => boxOf.get(name)), edges = new Map();
    for (const [a, b] of shown) {
      const from = boxOf.get(a), to = boxOf.get(b);
      if (from === to) continue;
      const key = `${from}\n\n${to}`, edge = edges.get(key) || { from, to, calls: [] };
      edge.calls.push([a, b]);
      edges.set(key, edge);
    }
    const worst = (id) => members.get(id).map((name) => health(services.get(name))).sort((a, b) => RANK[a] - RANK[b])[0];
    const busy = Map.groupBy([...edges.values()].flatMap((edge) => [edge.from, edge.to]), (id) => id);
    const ids = [...members.keys()].sort((a, b) => RANK[worst(a)] - RANK[worst(b)] || (busy.get(b)?.length || 0) - (busy.get(a)?.length || 0));
    const kept = new Set(ids.slice(0, LIMIT)), lines = [...edges.values()].filter((edge) => kept.has(edge.from) && kept.has(edge.to));
    const { columns, routes } = layers([...kept].sort(), lines.map((edge) => [edge.from, edge.to]));
    const boxes = new Map(), cells = new Map();
    for (const id of kept) boxes.set(id, box(id, members.get(id), worst(id)));
    const elements = columns.map((column) => column.map((cell) => {
      const element = cell.passes === undefined ? boxes.get(cell.id) : passage();
      cells.set(cell.id, element);
      return element;
    }));
    const kindOf = (edge) => { const kinds = new Set(edge.calls.map(([a, b]) => verdictOf(a, b))); return kinds.size === 1 ? [...kinds][0] : "partly"; };
    picture = graph(elements, lines.map((edge, at) => ({ from: boxes.get(edge.from), to: boxes.get(edge.to), kind: kindOf(edge), back: routes[at].back, past: routes[at].past.map((id) => cells.get(id)),
      text: () => (lines.length <= MAX_TEXTS && edge.calls.length === 1 ? rateOf(...edge.calls[0]) : "") })));
    picture.classList.add("map");
    picture.addEventListener("keydown", (event) => walk(event, lines, boxes, elements));
    return [ids.length > kept.size ? el("p", { class: "note" }, `Showing ${kept.size} of ${ids.length} boxes, those with problems and the most connections first. Search to see others.`) : "",
      el("div", { class: "scroll", tabIndex: 0, role: "region", "aria-label": "Map; the arrow keys follow the connections" }, picture),
      el("ul", { class: "legend soft", "aria-label": "Lines" }, Object.entries(WORDS).map(([kind, [, word]]) => el("li", { class: kind }, word)))];
  };
  const box = (id, names, worst) => (id.endsWith("\n")
    ? el("div", { class: `box group ${worst}` }, el("button", { type: "button", class: "quiet", onclick: () => { opened.add(id.trim()); draw(); holder.querySelector(`a[href$="/${CSS.escape(enc(unqualified(names[0])[0]))}/topology"]`)?.focus(); } },
      sign(worst), ` ${id.trim()}…`), el("div", { class: "soft" }, count(names.length, "service")), reason(worst === "passing" ? "" : `${worst}: ${names.filter((name) => health(services.get(name)) === worst).join(", ")}`))
    : el("div", { class: `box ${worst}` }, sign(worst), " ", serviceLink(id, "topology"), el("div", { class: "soft" }, count(services.get(id).InstanceCount, "instance")), reason(services.get(id).Reason)));

  const draw = () => {
    if (!own || !registered) return undefined;
    services = new Map([...(foreign || []), ...own].map((one) => [nameOf(one), one]));
    calls = registered.filter(([a, b]) => services.has(a) && services.has(b));
    const shown = chosen(), named = new Set(shown.flat());
    const connected = new Set(calls.flat()), alone = own.filter((one) => !connected.has(nameOf(one))).length;
    total.textContent = [calls.length && `${count(named.size, "service")}, ${count(shown.length, "connection")}.`, alone > 0 && `${count(alone, "service")} without connections.`].filter(Boolean).join(" ");
    if (!shown.length) return holder.replaceChildren(empty(calls.length ? "No matches." : "No connections yet. This map shows services whose sidecars have upstreams."));
    picture = null;
    return redrawn(holder, () => holder.replaceChildren(...(view.value === "table" ? [table(shown)] : drawn(shown))));
  };
  for (const control of [search, status.control, view]) control.addEventListener("input", draw);
  follow("/v1/internal/ui/services?reasons", signal, (found) => { own = (found || []).filter(isShown); draw(); }, { into: holder, what: "the services" });
  follow("/v1/internal/ui/mesh", signal, (found) => {
    verdicts = new Map((found || []).map((one) => [edgeKey(...endsOf(one)), one.HasPermissions ? "partly" : one.Allowed ? "allowed" : "denied"]));
    registered = (found || []).map(endsOf);
    // The services of other namespaces are only read once a call leads there.
    if (!foreign && place.ns && (found || []).some((one) => one.SourceNS !== one.DestinationNS)) {
      foreign = [];
      follow("/v1/internal/ui/services?reasons&ns=*", signal, (all) => { foreign = (all || []).filter((one) => isShown(one) && one.Namespace !== place.ns); draw(); });
    }
    draw();
  }, { into: holder, what: "the connections between them" });
  followRates("", signal, (found) => { rates = found; if (picture) picture.redraw(); else draw(); });
}

/** Arrow keys: right to whom a service calls, left to its callers, up and down in its column. */
function walk(event, lines, boxes, columns) {
  const here = event.target.closest(".box"), id = [...boxes].find(([, one]) => one === here)?.[0];
  if (!id || !event.key.startsWith("Arrow")) return;
  const column = columns.find((cells) => cells.includes(here)).filter((cell) => cell.classList.contains("box")), at = column.indexOf(here);
  const next = { ArrowRight: () => boxes.get(lines.find((edge) => edge.from === id)?.to), ArrowLeft: () => boxes.get(lines.find((edge) => edge.to === id)?.from),
    ArrowDown: () => column[at + 1], ArrowUp: () => column[at - 1] }[event.key]();
  event.preventDefault();
  next?.querySelector("a, button").focus();
}
