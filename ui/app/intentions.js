// Intentions: who may call whom. They are made and deleted here, and any pair of services can be asked about.

import { call, deniesByDefault, follow } from "./api.js";
import { count, el, fill, link } from "./dom.js";
import { confirmChange, namesOf } from "./dryrun.js";
import { auditChoice, intention, pageOf } from "./intention.js";
import { DEFAULT, enc, go, place, qualified } from "./place.js";
import { duration } from "./problems.js";
import { emptyOrHidden } from "./rights.js";
import { poll, read } from "./stats.js";
import { offerUndo } from "./undo.js";
import { why } from "./why.js";

const endsOf = (one) => [qualified(one.SourceName, one.SourceNS), qualified(one.DestinationName, one.DestinationNS)];

/**
 * The path of the intentions to and from the namespace that is looked at; `fromAny`: also those from all namespaces to
 * another.
 */
export function intentionsPath(fromAny = false) {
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
        one.audited !== undefined && `: ${count(one.audited, "call")} would be denied`,
      ),
    one.unusedFor && el("span", { class: "tag" }, `unused for ${one.unusedFor}`),
    one.Description ? el("span", { class: "soft" }, one.Description) : null,
    el("span", { class: "number soft" }, `precedence ${one.Precedence}`),
    remove && isLocal
      ? el(
          "button",
          { class: "danger", onclick: () => remove(one), "aria-label": `Delete ${source} to ${destination}` },
          "Delete",
        )
      : null,
  );
}

/** A list of intentions, with buttons to delete them when `remove` is given. */
export function intentionRows(found, remove, list = el("ul", { class: "rows" })) {
  fill(list, found, (one) => row(one, remove));
  return list;
}

const keyOf = (one) => JSON.stringify([...endsOf(one), one.SourcePeer || "", one.SourceSamenessGroup || ""]);
const fits = (wanted, name) => wanted === "*" || wanted === name;
const covers = (one, pair) =>
  (one.SourcePeer || "") === (pair.SourcePeer || "") &&
  !pair.DestinationPeer &&
  fits(one.SourceName, pair.Source) &&
  fits(one.DestinationName, pair.Destination) &&
  fits(one.SourceNS || DEFAULT, pair.SourceNamespace || DEFAULT) &&
  fits(one.DestinationNS || DEFAULT, pair.DestinationNamespace || DEFAULT);

/** The intentions that no call has used, the pairs with audited calls, and the period that both cover. */
async function readUsage(signal) {
  const [response, pairs] = await Promise.all([
    call("GET", "/v1/traffic/unused-intentions?since=24h", { signal }),
    read("pairs?since=24h&by=pair", signal),
  ]);
  const [start, end] = ["Start", "End"].map((name) => Date.parse(response.headers.get(`X-Lictor-Traffic-${name}`)));
  return {
    unused: new Set((await response.json()).map(keyOf)),
    audited: pairs.filter((pair) => pair.Audited),
    period: duration((end - start) / 1000),
  };
}

/** The intentions with what the calls say of them. Audited calls count for the most specific one in audit mode. */
function withUsage(found, usage) {
  const inAudit = found.filter((one) => one.Audit).sort((a, b) => b.Precedence - a.Precedence),
    counts = new Map(inAudit.map((one) => [one, 0]));
  for (const pair of usage.audited) {
    const one = inAudit.find((candidate) => covers(candidate, pair));
    if (one) counts.set(one, counts.get(one) + pair.Audited);
  }
  return found.map((one) => ({
    ...one,
    audited: one.SourceSamenessGroup ? undefined : counts.get(one),
    unusedFor: usage.unused.has(keyOf(one)) ? usage.period : undefined,
  }));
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
  const note = el("div", { role: "status" }),
    holder = el("div"),
    rows = el("ul", { class: "rows", id: "intentions" });
  const [audit, auditLabel] = auditChoice(),
    period = el("p", { class: "soft" });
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
    return call("DELETE", url).then(
      () => offerUndo(`Deleted ${from} → ${to}.`, () => call("PUT", url, { body })),
      fail,
    );
  };
  const rule = el("p", { class: "lead" });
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
    ),
  );
  main.append(el("h1", {}, "Intentions"), rule, form, note, holder, period);
  let all = [],
    usage = null;
  const draw = () => intentionRows(usage ? withUsage(all, usage) : all, remove, rows);
  poll(
    signal,
    () => readUsage(signal),
    (found, excuse) => {
      usage = found;
      period.textContent = found
        ? `Unused intentions and audited calls are those of the period that the servers have observed: ${found.period}.`
        : excuse;
      draw();
    },
  );
  follow(
    intentionsPath(),
    signal,
    (found) => {
      const verdict = deniesByDefault() ? "denied" : "allowed";
      rule.textContent =
        `Intentions define which services may call each other. The most specific one decides; without one, calls are ${verdict}.` +
        (place.ns ? ` A name without a namespace is in ${place.ns}, and so is *.` : "");
      if (!found?.length)
        return holder.replaceChildren(
          emptyOrHidden(["intention"], "intentions", `No intentions yet: all calls are ${verdict}.`),
        );
      if (!rows.isConnected) holder.replaceChildren(rows);
      all = found;
      draw();
    },
    { into: holder, what: "the intentions" },
  );
}
