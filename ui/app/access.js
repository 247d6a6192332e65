// Access control: tokens, policies, roles, auth methods and their binding rules, each a list with an editor.

import { authMethod, bindingRule } from "./authmethods.js";
import { el, link, when } from "./dom.js";
import { templated } from "./identities.js";
import { hidden, listing } from "./listing.js";
import { enc } from "./place.js";
import { policy } from "./policy.js";
import { role } from "./role.js";
import { token } from "./token.js";

const nameOf = (one) => one.Name || one.ServiceName || one.NodeName || templated(one);
const names = (list) => (list || []).map((one) => el("span", { class: "tag" }, nameOf(one)));
const RIGHTS = ["Policies", "Roles", "ServiceIdentities", "NodeIdentities", "TemplatedPolicies"];
const rights = (one) => RIGHTS.map((kind) => names(one[kind]));
const toldRights = (one) => RIGHTS.flatMap((kind) => (one[kind] || []).map(nameOf));

const TABS = {
  tokens: {
    text: "Tokens",
    path: "/v1/acl/tokens",
    noun: "token",
    page: token,
    key: "AccessorID",
    told: (one) => [one.Description, one.AccessorID, one.AuthMethod, ...toldRights(one)],
    row: (one) => [
      el("span", { class: "name" }, link(`acls/tokens/${one.AccessorID}`, one.Description || one.AccessorID)),
      rights(one),
      one.ExpirationTime ? el("span", { class: "soft" }, "expires ", when(one.ExpirationTime)) : null,
      one.AuthMethod ? el("span", { class: "soft" }, `by ${one.AuthMethod}`) : null,
      el("span", { class: "tag" }, one.Local ? "local" : "global"),
    ],
  },
  policies: {
    text: "Policies",
    path: "/v1/acl/policies",
    noun: "policy",
    nouns: "policies",
    page: policy,
    key: "ID",
    told: (one) => [one.Name, one.Description],
    row: (one) => [
      el("span", { class: "name" }, link(`acls/policies/${one.ID}`, one.Name)),
      el("span", { class: "soft" }, one.Description),
    ],
  },
  roles: {
    text: "Roles",
    path: "/v1/acl/roles",
    noun: "role",
    page: role,
    key: "ID",
    told: (one) => [one.Name, one.Description, ...toldRights(one)],
    row: (one) => [
      el("span", { class: "name" }, link(`acls/roles/${one.ID}`, one.Name)),
      rights(one),
      el("span", { class: "soft" }, one.Description),
    ],
  },
  "auth-methods": {
    text: "Auth methods",
    path: "/v1/acl/auth-methods",
    noun: "auth method",
    page: authMethod,
    key: "Name",
    told: (one) => [one.Name, one.DisplayName, one.Type],
    row: (one) => [
      el("span", { class: "name" }, link(`acls/auth-methods/${enc(one.Name)}`, one.DisplayName || one.Name)),
      el("span", { class: "tag strong" }, one.Type),
      el("span", { class: "soft" }, one.Description),
    ],
  },
  "binding-rules": {
    text: "Binding rules",
    path: "/v1/acl/binding-rules",
    noun: "binding rule",
    page: bindingRule,
    key: "ID",
    told: (one) => [one.AuthMethod, one.BindName, one.Selector],
    row: (one) => [
      el("span", { class: "name" }, link(`acls/binding-rules/${one.ID}`, `${one.BindType} ${one.BindName}`)),
      el("span", { class: "tag" }, one.AuthMethod),
      el("code", {}, one.Selector || "every login"),
    ],
  },
};

const off = (error) =>
  error.status === 401
    ? el(
        "div",
        { class: "empty" },
        "Access control is off: anyone can do anything. To turn it on, add this to the configuration of all agents: ",
        el("code", {}, 'acl { enabled = true, default_policy = "deny" }'),
        ", then run ",
        el("code", {}, "lictor acl bootstrap"),
        ".",
      )
    : hidden('acl = "read"')(error);

export function access(main, [tab = "tokens", id], signal) {
  const chosen = Object.hasOwn(TABS, tab) ? tab : "tokens",
    shown = TABS[chosen];
  if (id) {
    main.append(
      el("p", { class: "trail" }, link("acls/tokens", "Access"), " / ", link(`acls/${chosen}`, shown.text), " /"),
    );
    return shown.page(main, id === "create" ? "" : id, signal);
  }
  main.append(
    el("h1", {}, "Access"),
    el(
      "nav",
      { class: "tabs", "aria-label": "Access control" },
      Object.entries(TABS).map(([name, one]) => {
        const item = link(`acls/${name}`, one.text);
        if (name === chosen) item.setAttribute("aria-current", "page");
        return item;
      }),
    ),
  );
  const make = link(`acls/${chosen}/create`, `New ${shown.noun}`);
  make.className = "button main";
  main.append(
    el("p", { class: "actions" }, make),
    listing({
      ...shown,
      signal,
      fail: off,
      row: (one) => el("li", {}, shown.row(one)),
      nothing: `No ${shown.nouns || `${shown.noun}s`} yet.`,
    }),
  );
  return undefined;
}
