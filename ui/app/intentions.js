// Intentions: who may call whom. They are made and deleted here, and any pair of services can be asked about.

import { call, deniesByDefault, follow } from "./api.js";
import { el, empty, fill, link, state } from "./dom.js";
import { intention, pageOf } from "./intention.js";
import { enc, go, place, qualified } from "./place.js";
import { offerUndo } from "./undo.js";
import { why } from "./why.js";

const endsOf = (one) => [qualified(one.SourceName, one.SourceNS), qualified(one.DestinationName, one.DestinationNS)];

/** The path of the intentions to and from the namespace that is looked at; `fromAny`: also those from all namespaces to another. */
export function intentionsPath(fromAny = false) {
  if (!place.ns) return "/v1/connect/intentions";
  const here = JSON.stringify(place.ns), terms = [`DestinationNS == ${here}`, 'DestinationNS == "*"', `SourceNS == ${here}`, ...(fromAny ? ['SourceNS == "*"'] : [])];
  return `/v1/connect/intentions?ns=*&filter=${enc(terms.join(" or "))}`;
}

function row(one, remove) {
  const [source, destination] = endsOf(one), isLocal = !one.SourcePeer && !one.SourceSamenessGroup;
  const origin = one.SourcePeer ? ` of peer ${one.SourcePeer}` : isLocal ? "" : ` of sameness group ${one.SourceSamenessGroup}`;
  const verdict = { allow: "passing", deny: "critical" }[one.Action] || "warning";
  const names = [source + origin, " → ", destination];
  return el("li", {}, state(verdict, one.Action || "HTTP rules"), el("span", { class: "name" }, isLocal ? link(pageOf(source, destination), names) : names),
    one.Description ? el("span", { class: "soft" }, one.Description) : null, el("span", { class: "number soft" }, `precedence ${one.Precedence}`),
    remove && isLocal ? el("button", { class: "danger", onclick: () => remove(one), "aria-label": `Delete ${source} to ${destination}` }, "Delete") : null);
}

/** A list of intentions, with buttons to delete them when `remove` is given. */
export function intentionRows(found, remove, list = el("ul", { class: "rows" })) {
  fill(list, found, (one) => row(one, remove));
  return list;
}

/** A data list of the names of services, for fields that want one. */
export function serviceNames(id, signal) {
  const list = el("datalist", { id });
  follow("/v1/catalog/services", signal, (found) => list.replaceChildren(...["*", ...(place.ns ? ["*/*"] : []), ...Object.keys(found || {})].slice(0, 2000).map((name) => el("option", { value: name }))), { fail: () => {} });
  return list;
}

export function intentions(main, [id], signal) {
  if (id) return intention(main, id, signal);
  const asked = new URLSearchParams(location.search), placeholder = place.ns ? "web, *, shop/web, shop/* or */*" : "service or *";
  const source = el("input", { required: true, name: "source", placeholder, list: "services", value: asked.get("source") || "" });
  const destination = el("input", { required: true, name: "destination", placeholder, list: "services", value: asked.get("destination") || "" });
  const action = el("select", { name: "action" }, el("option", { value: "allow" }, "allow"), el("option", { value: "deny" }, "deny"));
  const note = el("div", { role: "status" }), holder = el("div"), rows = el("ul", { class: "rows", id: "intentions" });
  const exact = (s, d) => `/v1/connect/intentions/exact?source=${enc(s)}&destination=${enc(d)}`;
  const fail = (error) => note.replaceChildren(el("p", { class: "note bad", role: "alert" }, error.message));
  const save = async (event) => {
    event.preventDefault();
    note.replaceChildren();
    await call("PUT", exact(source.value.trim(), destination.value.trim()), { body: JSON.stringify({ Action: action.value }) })
      .then(() => { source.value = destination.value = ""; }).catch(fail);
  };
  const ask = async () => {
    if (!form.reportValidity()) return;
    note.replaceChildren(el("p", { class: "soft" }, "Checking the call…"));
    note.replaceChildren(await why(source.value.trim(), destination.value.trim(), signal));
  };
  const remove = (one) => {
    const { Action, Permissions, Description, Meta } = one, [from, to] = endsOf(one), url = exact(from, to);
    const body = JSON.stringify({ Action: Action || undefined, Permissions, Description, Meta });
    return call("DELETE", url).then(() => offerUndo(`Deleted ${from} → ${to}.`, () => call("PUT", url, { body })), fail);
  };
  const rule = el("p", { class: "lead" });
  const form = el("form", { class: "stack three", onsubmit: save }, el("label", {}, "Source", source), el("label", {}, "Destination", destination),
    el("label", {}, "Action", action), serviceNames("services", signal), el("div", { class: "actions" }, el("button", { class: "main" }, "Save intention"),
      el("button", { type: "button", onclick: ask }, "Test connection"), el("button", { type: "button", onclick: () => {
        if (form.reportValidity()) go(pageOf(source.value.trim(), destination.value.trim()));
      } }, "Add HTTP rules…")));
  main.append(el("h1", {}, "Intentions"), rule, form, note, holder);
  follow(intentionsPath(), signal, (found) => {
    const verdict = deniesByDefault() ? "denied" : "allowed";
    rule.textContent = `Intentions define which services may call each other. The most specific one decides; without one, calls are ${verdict}.`
      + (place.ns ? ` A name without a namespace is in ${place.ns}, and so is *.` : "");
    if (!found?.length) return holder.replaceChildren(empty(`No intentions yet: all calls are ${verdict}.`));
    if (!rows.isConnected) holder.replaceChildren(rows);
    intentionRows(found, remove, rows);
  }, { into: holder, what: "the intentions" });
}
