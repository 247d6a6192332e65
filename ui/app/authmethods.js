// Auth methods, which say whose credentials count, and binding rules, which say what these give.

import { json } from "./api.js";
import { el, empty, link, loading } from "./dom.js";
import { DEFAULT, enc, place } from "./place.js";
import { field, record } from "./record.js";

const select = (values, chosen, more = {}) =>
  el(
    "select",
    more,
    Object.entries(values).map(([value, text]) => el("option", { value, selected: value === chosen }, text)),
  );
const TYPES = {
  oidc: "OIDC: login in a browser",
  jwt: "JWT of an identity provider",
  kubernetes: "Kubernetes service accounts",
  "aws-iam": "AWS roles and users",
};
const callback = () => new URL("oidc/callback", document.baseURI).href;
const EXAMPLES = {
  oidc: () => ({
    OIDCDiscoveryURL: "https://id.example.com",
    OIDCClientID: "",
    OIDCClientSecret: "",
    OIDCScopes: ["profile", "groups"],
    AllowedRedirectURIs: [callback(), "http://localhost:8550/oidc/callback"],
    ClaimMappings: { email: "email" },
    ListClaimMappings: { groups: "groups" },
  }),
  jwt: () => ({
    OIDCDiscoveryURL: "https://id.example.com",
    BoundAudiences: ["consul"],
    ClaimMappings: { sub: "name" },
  }),
  kubernetes: () => ({ Host: "https://kubernetes.default.svc", CACert: "", ServiceAccountJWT: "" }),
  "aws-iam": () => ({ BoundIAMPrincipalARNs: ["arn:aws:iam::123456789012:role/web"] }),
};
const shown = (config) => JSON.stringify(config || {}, null, 2);

export const authMethod = (main, id, signal) =>
  record(
    main,
    {
      id,
      path: "/v1/acl/auth-method",
      home: "acls/auth-methods",
      what: "auth method",
      key: "Name",
      title: (held) => held.DisplayName || held.Name,
      fields(held, say) {
        const name = el("input", {
            value: held.Name || "",
            required: true,
            readOnly: Boolean(id),
            pattern: "[A-Za-z0-9_\\-]{1,128}",
          }),
          type = select(TYPES, held.Type || "oidc", { disabled: Boolean(id) });
        const display = el("input", { value: held.DisplayName || "", placeholder: "Shown on the login button" }),
          description = el("input", { value: held.Description || "" });
        const ttl = el("input", {
          value: held.MaxTokenTTL && held.MaxTokenTTL !== "0s" ? held.MaxTokenTTL : "",
          placeholder: "such as 8h; empty: until logout",
        });
        const config = el("textarea", { spellcheck: false, class: "tall" });
        config.value = shown(id ? held.Config : EXAMPLES.oidc());
        const rules =
          place.ns === DEFAULT
            ? el("textarea", {
                spellcheck: false,
                class: "short",
                placeholder: '[{ "Selector": "shop in list.groups", "BindNamespace": "shop" }]',
              })
            : null;
        if (rules && held.NamespaceRules?.length) rules.value = shown(held.NamespaceRules);
        type.addEventListener("change", () => {
          config.value = shown(EXAMPLES[type.value]());
        });
        return {
          nodes: [
            field("Name", name),
            field("Type", type),
            field("Display name", display),
            field("Description", description),
            field("Tokens expire after", ttl),
            field("Settings as JSON", config),
            rules && field("Namespace rules as JSON (none: tokens are in default)", rules),
          ],
          read: () => {
            let parsed, bound;
            try {
              parsed = JSON.parse(config.value);
            } catch (error) {
              throw new Error(`The settings are not valid JSON: ${error.message}`);
            }
            try {
              bound = rules ? JSON.parse(rules.value.trim() || "[]") : undefined;
            } catch (error) {
              throw new Error(`The namespace rules are not valid JSON: ${error.message}`);
            }
            return {
              Name: name.value.trim(),
              Type: type.value,
              DisplayName: display.value,
              Description: description.value,
              MaxTokenTTL: ttl.value.trim() || "0s",
              Config: parsed,
              NamespaceRules: bound,
            };
          },
        };
      },
      beside(held) {
        const rules = el("section", {}, el("h2", {}, "Binding rules")),
          loaded = loading(rules, "the binding rules");
        json("GET", `/v1/acl/binding-rules?authmethod=${enc(held.Name)}`, { signal }).then(
          (found) => {
            loaded();
            rules.append(
              found.length
                ? el(
                    "ul",
                    { class: "rows" },
                    found.map((one) =>
                      el(
                        "li",
                        {},
                        el(
                          "span",
                          { class: "name" },
                          link(`acls/binding-rules/${one.ID}`, `${one.BindType} ${one.BindName}`),
                        ),
                        el("code", {}, one.Selector || "every login"),
                      ),
                    ),
                  )
                : empty("No binding rules yet. Logins are refused until one matches."),
              el("p", {}, link(`acls/binding-rules/create?method=${enc(held.Name)}`, "Add a binding rule")),
            );
          },
          (error) => loaded(error.message),
        );
        return rules;
      },
    },
    signal,
  );

export const bindingRule = (main, id, signal) =>
  record(
    main,
    {
      id,
      path: "/v1/acl/binding-rule",
      home: "acls/binding-rules",
      what: "binding rule",
      title: (held) => `${held.BindType} ${held.BindName}`,
      fields(held) {
        const method = el("input", {
          value: held.AuthMethod || new URLSearchParams(location.search).get("method") || "",
          required: true,
          readOnly: Boolean(id),
        });
        const type = select(
            {
              service: "a service identity",
              node: "a node identity",
              role: "a role",
              policy: "a policy",
              "templated-policy": "a templated policy",
            },
            held.BindType,
          ),
          name = el("input", { value: held.BindName || "", required: true, placeholder: "web, or ${value.service}" });
        const variable = el("input", { value: held.BindVars?.Name || "", placeholder: "${value.service}" });
        const selector = el("input", {
            value: held.Selector || "",
            placeholder: "such as: admins in list.groups; empty: every login",
          }),
          description = el("input", { value: held.Description || "" });
        return {
          nodes: [
            field("Auth method", method),
            field("Selector", selector),
            field("Grants", type),
            field("Name", name),
            field("Variable of the template", variable),
            field("Description", description),
          ],
          read: () => ({
            AuthMethod: method.value.trim(),
            BindType: type.value,
            BindName: name.value.trim(),
            ...(variable.value.trim() ? { BindVars: { Name: variable.value.trim() } } : {}),
            Selector: selector.value.trim(),
            Description: description.value,
          }),
        };
      },
    },
    signal,
  );
