// One policy. The servers judge its rules while they are written: what is wrong is said at its line, what they give
// below.

import { json, put } from "./api.js";
import { chips } from "./chips.js";
import { el, empty, link, loading } from "./dom.js";
import { field, record } from "./record.js";

const BUILT_IN = new Set(["00000000-0000-0000-0000-000000000001", "00000000-0000-0000-0000-000000000002"]);
const EXAMPLE = 'service_prefix "" {\n  policy = "read"\n}\nkey_prefix "app/" {\n  policy = "write"\n}\n';
const PAUSE_MS = 250;

/** The tokens that have a policy or a role. */
export function holders(query, signal) {
  const box = el("section", {}, el("h2", {}, "Tokens")),
    loaded = loading(box, "the tokens");
  json("GET", `/v1/acl/tokens?${query}`, { signal }).then(
    (found) => {
      loaded();
      box.append(
        found.length
          ? el(
              "ul",
              { class: "rows" },
              found
                .slice(0, 100)
                .map((one) =>
                  el(
                    "li",
                    {},
                    el(
                      "span",
                      { class: "name" },
                      link(`acls/tokens/${one.AccessorID}`, one.Description || one.AccessorID),
                    ),
                  ),
                ),
            )
          : empty("None."),
      );
    },
    (error) => loaded(error.message),
  );
  return box;
}

/** A text area with numbered lines that shows in place what is wrong with the rules in it. */
function rulesEditor(text, fixed) {
  const area = el("textarea", { spellcheck: false, readOnly: fixed, "aria-describedby": "flaw", class: "code" }, ""),
    lines = el("pre", { class: "lines-of-code", "aria-hidden": "true" });
  const flaw = el("p", { id: "flaw", class: "flaw", role: "status" }),
    given = el("ul", { class: "grants" });
  area.value = text;
  let timer = 0,
    wrong = 0;
  const number = () =>
    lines.replaceChildren(
      ...area.value
        .split("\n")
        .slice(0, 5000)
        .map((_, at) => el("span", { class: at + 1 === wrong ? "wrong" : "" }, `${at + 1}\n`)),
    );
  const judge = async () => {
    const asked = area.value;
    let found;
    try {
      found = await put("/v1/internal/ui/policy-check", { Rules: asked }, "POST");
    } catch (error) {
      found = { Error: error.status === 403 ? "" : error.message };
    }
    if (asked !== area.value) return;
    wrong = found.Error ? found.Line || 0 : 0;
    flaw.textContent = found.Error
      ? `${wrong ? `Line ${wrong}: ` : ""}${found.Error}`
      : found.Ignored?.length
        ? `Unknown rules, which have no effect: ${found.Ignored.join(", ")}`
        : "";
    flaw.classList.toggle("only-warns", !found.Error);
    area.setAttribute("aria-invalid", String(Boolean(found.Error)));
    given.replaceChildren(
      ...(found.Grants || [])
        .slice(0, 200)
        .map((one) =>
          el(
            "li",
            {},
            el("span", { class: `state ${one.Level === "deny" ? "critical" : "passing"}` }, one.Level),
            `${one.Kind} `,
            one.Name ? el("code", {}, one.Name) : "",
            one.Prefix ? (one.Name ? " and everything with this prefix" : "everything") : "",
            one.Namespace === undefined
              ? ""
              : [
                  " in ",
                  one.Namespace || !one.NamespacePrefix
                    ? el("code", {}, one.Namespace + (one.NamespacePrefix ? "…" : ""))
                    : "all namespaces",
                ],
          ),
        ),
    );
    number();
  };
  area.addEventListener("input", () => {
    clearTimeout(timer);
    timer = setTimeout(judge, PAUSE_MS);
    number();
  });
  area.addEventListener("scroll", () => {
    lines.scrollTop = area.scrollTop;
  });
  judge();
  number();
  return {
    nodes: [el("label", { for: "rules" }, "Rules"), el("div", { class: "coded" }, lines, area), flaw, given],
    area,
  };
}

export const policy = (main, id, signal) =>
  record(
    main,
    {
      id,
      path: "/v1/acl/policy",
      home: "acls/policies",
      what: "policy",
      title: (held) => held.Name,
      fixed: (held) => BUILT_IN.has(held.ID),
      fields(held) {
        const name = el("input", { value: held.Name || "", required: true, readOnly: BUILT_IN.has(held.ID) }),
          description = el("input", { value: held.Description || "" });
        const rules = rulesEditor(id ? held.Rules || "" : EXAMPLE, BUILT_IN.has(held.ID));
        rules.area.id = "rules";
        const where = chips("Datacenters (none: all)", held.Datacenters || [], {
          suggestions: json("GET", "/v1/catalog/datacenters"),
          placeholder: "dc1",
        });
        return {
          nodes: [
            field("Name", name),
            field("Description", description),
            el("div", { class: "stack tight" }, rules.nodes),
            where,
          ],
          read: () => ({
            Name: name.value.trim(),
            Description: description.value,
            Rules: rules.area.value,
            Datacenters: where.read(),
          }),
        };
      },
      beside: (held) => holders(`policy=${held.ID}`, signal),
    },
    signal,
  );
