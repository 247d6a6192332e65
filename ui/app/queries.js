// Prepared queries: questions about services that are kept under a name, with failover to elsewhere.

import { call, json, put } from "./api.js";
import { command, count, el, empty, link, linkIn, notice, quoted, serviceLink } from "./dom.js";
import { hidden, listing } from "./listing.js";
import { DEFAULT, edited, enc, goOn, place, qualified } from "./place.js";

const EXAMPLE = { Name: "", Service: { OnlyPassing: true, Failover: { NearestN: 2 } }, DNS: { TTL: "10s" } };

export function queries(main, [id], signal) {
  if (id) return query(main, id === "create" ? "" : id, signal);
  const make = link("queries/create", "New query");
  make.className = "button main";
  main.append(
    el("h1", {}, "Prepared queries"),
    el(
      "p",
      { class: "lead" },
      "Clients look up ",
      el("code", {}, "NAME.query.consul"),
      " and get the nearest healthy instances, from another datacenter if there are none here.",
    ),
    el("p", { class: "actions" }, make),
    listing({
      path: "/v1/query",
      signal,
      noun: "query",
      nouns: "queries",
      told: (one) => [one.Name, one.Service.Service],
      fail: hidden('query_prefix "" { policy = "read" }'),
      reads: ["query"],
      nothing: "No prepared queries yet.",
      row: (one) =>
        el(
          "li",
          {},
          el("span", { class: "name" }, link(`queries/${one.ID}`, one.Name || one.ID)),
          one.Template?.Type ? el("span", { class: "tag" }, "template") : null,
          el(
            "span",
            { class: "soft" },
            "finds ",
            serviceLink(qualified(one.Service.Service, one.Service.Namespace || DEFAULT)),
          ),
          one.Session ? el("span", { class: "soft" }, "until its session ends") : null,
        ),
    }),
  );
  return undefined;
}

async function query(main, id, signal) {
  const [note, say] = notice(),
    area = el("textarea", { class: "tall", spellcheck: false }),
    answer = el("div"),
    heading = el("h1", {}, id || "New query");
  const own = `/v1/query/${enc(id)}`;
  let name = "";
  const store = async (event) => {
    event.preventDefault();
    try {
      const wanted = JSON.parse(area.value);
      const made = id
        ? await call("PUT", own, { body: JSON.stringify(wanted) })
        : await put("/v1/query", wanted, "POST");
      edited(signal, false);
      if (!id) return goOn(signal, `queries/${made.ID}`);
      say("Saved.", "good");
    } catch (error) {
      say(error.message, "bad");
    }
    return undefined;
  };
  const ask = async () => {
    try {
      const found = await json("GET", `${own}/execute`);
      answer.replaceChildren(
        el(
          "h2",
          {},
          `Result from ${found.Datacenter}${found.Failovers ? `, after ${count(found.Failovers, "failover")}` : ""}`,
        ),
        found.Nodes?.length
          ? el(
              "ul",
              { class: "rows" },
              found.Nodes.slice(0, 100).map((one) =>
                el(
                  "li",
                  {},
                  el(
                    "span",
                    { class: "name" },
                    linkIn(
                      one.Service.Namespace,
                      `services/${enc(found.Service)}/instances/${enc(one.Node.Node)}/${enc(one.Service.ID)}`,
                      one.Service.ID,
                    ),
                  ),
                  el("span", { class: "soft" }, `${one.Service.Address || one.Node.Address}:${one.Service.Port}`),
                ),
              ),
            )
          : empty("No instances."),
      );
    } catch (error) {
      say(error.message, "bad");
    }
  };
  const remove = async () => {
    if (!confirm(`Delete the query ${name || id}?`)) return;
    try {
      await call("DELETE", own);
      goOn(signal, "queries");
    } catch (error) {
      say(error.message, "bad");
    }
  };
  area.value = id
    ? ""
    : JSON.stringify(
        { ...EXAMPLE, Service: { Service: "", Namespace: place.ns || undefined, ...EXAMPLE.Service } },
        null,
        2,
      );
  area.disabled = Boolean(id);
  main.append(
    el("p", { class: "trail" }, link("queries", "Prepared queries"), " /"),
    heading,
    note,
    el(
      "form",
      { class: "stack", onsubmit: store, oninput: () => edited(signal) },
      el("label", {}, "Query as JSON", area),
      el(
        "div",
        { class: "actions" },
        el("button", { class: "main" }, "Save"),
        id
          ? [
              el("button", { type: "button", onclick: ask }, "Run query"),
              el("button", { type: "button", class: "danger", onclick: remove }, "Delete"),
            ]
          : null,
      ),
    ),
    answer,
  );
  if (!id) return;
  say(`Loading this query…`);
  try {
    const [{ CreateIndex, ModifyIndex, ...held }] = await json("GET", own, { signal });
    name = held.Name;
    heading.replaceChildren(name || id);
    area.value = JSON.stringify(held, null, 2);
    area.disabled = false;
    say("");
    if (name) answer.append(command(`dig @127.0.0.1 -p 8600 ${quoted(name)}.query.consul SRV`));
  } catch (error) {
    say(error.message, "bad");
  }
}
