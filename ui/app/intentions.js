// Intentions: who may call whom. They are made and deleted here, and any pair of services can be asked about.

import { call, deniesByDefault, follow } from "./api.js";
import { choice, count, el, link } from "./dom.js";
import { confirmChange, namesOf } from "./dryrun.js";
import { auditChoice, deleteIntention, intention, pageOf } from "./intention.js";
import { listing } from "./listing.js";
import { enc, go, place, qualified } from "./place.js";
import { callsOf, poll } from "./stats.js";
import { suggestions } from "./suggestions.js";
import { offerUndo } from "./undo.js";
import { callsText, readUsage, withUsage } from "./usage.js";
import { why } from "./why.js";

const endsOf = (one) => [qualified(one.SourceName, one.SourceNS), qualified(one.DestinationName, one.DestinationNS)];
const { compare } = new Intl.Collator();
const PERMISSIONS = {
  "any permission": () => true,
  allow: (one) => one.Action === "allow",
  deny: (one) => one.Action === "deny",
  "HTTP rules": (one) => !one.Action,
  "audit mode": (one) => one.Audit,
  unused: (one) => one.unusedFor,
};
const SEARCHED = {
  "all fields": (one) => [...endsOf(one), one.SourcePeer, one.SourceSamenessGroup, one.Description],
  sources: (one) => [endsOf(one)[0]],
  destinations: (one) => [endsOf(one)[1]],
};
const ORDERS = {
  "by source": (a, b) => compare(endsOf(a)[0], endsOf(b)[0]),
  "by destination": (a, b) => compare(endsOf(a)[1], endsOf(b)[1]),
  "most calls first": (a, b) => callsOf(b.calls) - callsOf(a.calls),
  "most denials first": (a, b) => (b.calls?.Denied || 0) - (a.calls?.Denied || 0),
  "by precedence": (a, b) => b.Precedence - a.Precedence,
};

/**
 * The path of the intentions to and from the namespace that is looked at; `fromAny`: also those from all namespaces to
 * another.
 */
function intentionsPath(fromAny = false) {
  if (!place.ns) return "/v1/connect/intentions";
  const here = JSON.stringify(place.ns),
    terms = [
      `DestinationNS == ${here}`,
      'DestinationNS == "*"',
      `SourceNS == ${here}`,
      ...(fromAny ? ['SourceNS == "*"'] : []),
    ];
  return `/v1/connect/intentions?ns=*&filter=${enc(terms.join(" or "))}`;
}

function row(one, remove) {
  const [source, destination] = endsOf(one),
    isLocal = !one.SourcePeer && !one.SourceSamenessGroup;
  const origin = one.SourcePeer
    ? ` of peer ${one.SourcePeer}`
    : isLocal
      ? ""
      : ` of sameness group ${one.SourceSamenessGroup}`;
  const names = [source + origin, " → ", destination];
  return el(
    "li",
    {},
    el("span", { class: `state rule ${one.Action || ""}` }, one.Action || "HTTP rules"),
    el("span", { class: "name" }, isLocal ? link(pageOf(source, destination), names) : names),
    one.Audit &&
      el(
        "span",
        { class: "tag audit", title: "Counted and logged, not enforced" },
        "audit mode",
        one.calls && `: ${count(one.calls.Audited, "call")} would be denied`,
      ),
    one.unusedFor && el("span", { class: "tag" }, `unused for ${one.unusedFor}`),
    one.Description ? el("span", { class: "soft" }, one.Description) : null,
    el(
      "span",
      { class: "number soft calls" },
      one.isUsed
        ? callsText(one.calls)
        : one.isUnobserved
          ? el("span", { class: "silent" }, "proxy silent")
          : one.calls && "no calls seen",
    ),
    remove && isLocal
      ? el(
          "button",
          { class: "danger", onclick: () => remove(one), "aria-label": `Delete ${source} to ${destination}` },
          "Delete",
        )
      : null,
  );
}

/** The intentions at `path` that it `shows`, with their calls, and with buttons to delete them if `remove` is given. */
function intentionList({ path, signal, shows, reads, nothing, remove = null }) {
  const among = (label, table) =>
    choice(
      label,
      Object.keys(table).map((name) => [name, name]),
    );
  const searched = among("Search in", SEARCHED),
    permission = among("Filter by permission", PERMISSIONS),
    order = among("Order", ORDERS);
  let usage = null,
    caveat = "";
  const list = listing({
    path,
    signal,
    reads,
    nothing,
    noun: "intention",
    controls: [searched, permission, order],
    from: (found) => shows(usage ? withUsage(found || [], usage) : found || []),
    told: (one) => SEARCHED[searched.value](one),
    keeps: (one) => PERMISSIONS[permission.value](one),
    order: (a, b) => ORDERS[order.value](a, b),
    more: () => caveat && ` · ${caveat}`,
    row: (one) => row(one, remove),
  });
  poll(
    signal,
    () => readUsage(signal),
    (found, excuse) => {
      usage = found;
      caveat = excuse || found.caveat;
      list.update();
    },
  );
  return list;
}

/** A service's tab: the intentions from and to it. */
export function intentionsTab(body, name, signal) {
  const covers = (end, ns) => [name, "*"].includes(end) && (!place.ns || [place.ns, "*"].includes(ns));
  body.append(
    intentionList({
      path: intentionsPath(true),
      signal,
      shows: (all) =>
        all.filter((one) => covers(one.DestinationName, one.DestinationNS) || covers(one.SourceName, one.SourceNS)),
      reads: [["intention", name]],
      nothing: ["No intentions for this service yet. ", link("intentions", "Create one")],
    }),
  );
}

/** A data list of the names of services, for fields that want one. */
export function serviceNames(id, signal) {
  const list = el("datalist", { id });
  follow(
    "/v1/catalog/services",
    signal,
    (found) =>
      list.replaceChildren(
        ...["*", ...(place.ns ? ["*/*"] : []), ...Object.keys(found || {})]
          .slice(0, 2000)
          .map((name) => el("option", { value: name })),
      ),
    { fail: () => {} },
  );
  return list;
}

export function intentions(main, [id], signal) {
  if (id) return intention(main, id, signal);
  const asked = new URLSearchParams(location.search),
    placeholder = place.ns ? "web, *, shop/web, shop/* or */*" : "service or *";
  const source = el("input", {
    required: true,
    name: "source",
    placeholder,
    list: "services",
    value: asked.get("source") || "",
  });
  const destination = el("input", {
    required: true,
    name: "destination",
    placeholder,
    list: "services",
    value: asked.get("destination") || "",
  });
  const action = el(
    "select",
    { name: "action" },
    el("option", { value: "allow" }, "allow"),
    el("option", { value: "deny" }, "deny"),
  );
  const note = el("div", { role: "status" });
  const [audit, auditLabel] = auditChoice();
  const exact = (s, d) => `/v1/connect/intentions/exact?source=${enc(s)}&destination=${enc(d)}`;
  const fail = (error) => note.replaceChildren(el("p", { class: "note bad", role: "alert" }, error.message));
  const save = async (event) => {
    event.preventDefault();
    note.replaceChildren();
    const from = source.value.trim(),
      to = destination.value.trim(),
      wanted = { Action: action.value, Audit: audit.checked || undefined };
    if (!(await confirmChange({ WriteIntentions: [{ ...namesOf(from, to), ...wanted }] }, "Save", signal))) return;
    await call("PUT", exact(from, to), { body: JSON.stringify(wanted) })
      .then(() => {
        source.value = destination.value = "";
      })
      .catch(fail);
  };
  const ask = async () => {
    if (!form.reportValidity()) return;
    note.replaceChildren(el("p", { class: "soft" }, "Checking the call…"));
    note.replaceChildren(await why(source.value.trim(), destination.value.trim(), signal));
  };
  const remove = async (one) => {
    const { Action, Permissions, Description, Meta, Audit } = one,
      [from, to] = endsOf(one),
      url = exact(from, to);
    const body = JSON.stringify({ Action: Action || undefined, Permissions, Description, Meta, Audit });
    if (!(await confirmChange({ DeleteIntentions: [namesOf(from, to)] }, "Delete", signal))) return undefined;
    return deleteIntention(url).then(
      () => offerUndo(`Deleted ${from} → ${to}.`, () => call("PUT", url, { body })),
      fail,
    );
  };
  const rule = el("p", { class: "lead" }),
    suggested = el("div"),
    nothing = el("span");
  const form = el(
    "form",
    { class: "stack three", onsubmit: save },
    el("label", {}, "Source", source),
    el("label", {}, "Destination", destination),
    el("label", {}, "Action", action),
    serviceNames("services", signal),
    el("div", { class: "actions" }, auditLabel),
    el(
      "div",
      { class: "actions" },
      el("button", { class: "main" }, "Save intention"),
      el("button", { type: "button", onclick: ask }, "Test connection"),
      el(
        "button",
        {
          type: "button",
          onclick: () => {
            if (form.reportValidity()) go(pageOf(source.value.trim(), destination.value.trim()));
          },
        },
        "Add HTTP rules…",
      ),
      el(
        "button",
        { type: "button", onclick: () => suggested.replaceChildren(suggestions(signal)) },
        "Suggest from traffic",
      ),
    ),
  );
  // The default comes with each response.
  const shows = (all) => {
    const verdict = deniesByDefault() ? "denied" : "allowed";
    rule.textContent =
      `Intentions define which services may call each other. The most specific one decides; without one, calls are ${verdict}.` +
      (place.ns ? ` A name without a namespace is in ${place.ns}, and so is *.` : "");
    nothing.textContent = `No intentions yet: all calls are ${verdict}.`;
    return all;
  };
  const list = intentionList({ path: intentionsPath(), signal, shows, reads: ["intention"], nothing, remove });
  main.append(el("h1", {}, "Intentions"), rule, form, note, suggested, list);
}
