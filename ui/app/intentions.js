// Intentions: who may call whom. They are made and deleted here, and any pair of services can be asked about.

import { call, deniesByDefault, follow } from "./api.js";
import { el, empty, fill, link, state } from "./dom.js";
import { intention, pageOf } from "./intention.js";
import { enc, go } from "./place.js";
import { offerUndo } from "./undo.js";
import { why } from "./why.js";

function row(one, remove) {
  const verdict = { allow: "passing", deny: "critical" }[one.Action] || "warning";
  const names = [one.SourcePeer ? `${one.SourceName} of peer ${one.SourcePeer}` : one.SourceName, " → ", one.DestinationName];
  return el("li", {}, state(verdict, one.Action || "HTTP rules"), el("span", { class: "name" }, one.SourcePeer ? names : link(pageOf(one.SourceName, one.DestinationName), names)),
    one.Description ? el("span", { class: "soft" }, one.Description) : null, el("span", { class: "number soft" }, `precedence ${one.Precedence}`),
    remove && !one.SourcePeer ? el("button", { class: "danger", onclick: () => remove(one), "aria-label": `Delete ${one.SourceName} to ${one.DestinationName}` }, "Delete") : null);
}

/** A list of intentions, with buttons to delete them when `remove` is given. */
export function intentionRows(found, remove, list = el("ul", { class: "rows" })) {
  fill(list, found, (one) => row(one, remove));
  return list;
}

/** A data list of the names of services, for fields that want one. */
export function serviceNames(id, signal) {
  const list = el("datalist", { id });
  follow("/v1/catalog/services", signal, (found) => list.replaceChildren(...["*", ...Object.keys(found || {})].slice(0, 2000).map((name) => el("option", { value: name }))), { fail: () => {} });
  return list;
}

export function intentions(main, [id], signal) {
  if (id) return intention(main, id, signal);
  const asked = new URLSearchParams(location.search);
  const source = el("input", { required: true, name: "source", placeholder: "service or *", list: "services", value: asked.get("source") || "" });
  const destination = el("input", { required: true, name: "destination", placeholder: "service or *", list: "services", value: asked.get("destination") || "" });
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
  const remove = ({ SourceName, DestinationName, Action, Permissions, Description, Meta }) => {
    const url = exact(SourceName, DestinationName), body = JSON.stringify({ Action: Action || undefined, Permissions, Description, Meta });
    return call("DELETE", url).then(() => offerUndo(`Deleted ${SourceName} → ${DestinationName}.`, () => call("PUT", url, { body })), fail);
  };
  const rule = el("p", { class: "lead" });
  const form = el("form", { class: "stack three", onsubmit: save }, el("label", {}, "Source", source), el("label", {}, "Destination", destination),
    el("label", {}, "Action", action), serviceNames("services", signal), el("div", { class: "actions" }, el("button", { class: "main" }, "Save intention"),
      el("button", { type: "button", onclick: ask }, "Test connection"), el("button", { type: "button", onclick: () => {
        if (form.reportValidity()) go(pageOf(source.value.trim(), destination.value.trim()));
      } }, "Add HTTP rules…")));
  main.append(el("h1", {}, "Intentions"), rule, form, note, holder);
  follow("/v1/connect/intentions", signal, (found) => {
    const verdict = deniesByDefault() ? "denied" : "allowed";
    rule.textContent = `Intentions define which services may call each other. The most specific one decides; without one, calls are ${verdict}.`;
    if (!found?.length) return holder.replaceChildren(empty(`No intentions yet: all calls are ${verdict}.`));
    if (!rows.isConnected) holder.replaceChildren(rows);
    intentionRows(found, remove, rows);
  }, { into: holder, what: "the intentions" });
}
