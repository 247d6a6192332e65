// What tokens and roles give: policies, roles, and identities of services and nodes.

import { json } from "./api.js";
import { chips } from "./chips.js";
import { DEFAULT, place } from "./place.js";

const namesAt = (path, of) => json("GET", path).then((found) => of(found));
const byName = (rows) => rows.map((row) => row.Name);

/** A templated policy in a word: `builtin/service:web`. */
export const templated = (one) =>
  [one.TemplateName, ...(one.TemplateVariables?.Name ? [one.TemplateVariables.Name] : [])].join(":");

/** Fields for what `held` gives; `read()` gives it back in the API's form. Only tokens have roles. */
export function grants(held, withRoles) {
  const policies = chips(
    "Policies",
    (held.Policies || []).map((one) => one.Name),
    { suggestions: namesAt("/v1/acl/policies", byName), placeholder: "Name of a policy" },
  );
  const roles = withRoles
    ? chips(
        "Roles",
        (held.Roles || []).map((one) => one.Name),
        { suggestions: namesAt("/v1/acl/roles", byName), placeholder: "Name of a role" },
      )
    : null;
  const services = chips(
    "Service identities",
    (held.ServiceIdentities || []).map((one) =>
      [one.ServiceName, ...(one.Datacenters?.length ? [one.Datacenters.join(",")] : [])].join("@"),
    ),
    { suggestions: namesAt("/v1/catalog/services", Object.keys), placeholder: "web, or web@dc1,dc2" },
  );
  const nodes = chips(
    "Node identities",
    (held.NodeIdentities || []).map((one) => `${one.NodeName}@${one.Datacenter}`),
    {
      suggestions: namesAt("/v1/catalog/nodes", (rows) => rows.map((row) => `${row.Node}@${row.Datacenter}`)),
      placeholder: "node1@dc1",
    },
  );
  const written = (one) => [templated(one), ...(one.Datacenters?.length ? [one.Datacenters.join(",")] : [])].join("@");
  const templates = chips("Templated policies", (held.TemplatedPolicies || []).map(written), {
    suggestions: namesAt("/v1/acl/templated-policies", Object.keys),
    placeholder: "builtin/dns, or builtin/service:web",
  });
  const linked = (box) => box.read().map((name) => ({ Name: name }));
  return {
    nodes: [policies, roles, services, !place.ns || place.ns === DEFAULT ? nodes : null, templates],
    read: () => ({
      Policies: linked(policies),
      ...(roles ? { Roles: linked(roles) } : {}),
      ServiceIdentities: services.read().map((text) => {
        const [name, where] = text.split("@");
        return { ServiceName: name, ...(where ? { Datacenters: where.split(",") } : {}) };
      }),
      NodeIdentities: nodes
        .read()
        .map((text) => ({ NodeName: text.split("@")[0], Datacenter: text.split("@")[1] || place.dc || place.own })),
      TemplatedPolicies: templates.read().map((text) => {
        const [policy, where] = text.split("@"),
          [template, name] = policy.split(":");
        return {
          TemplateName: template,
          ...(name ? { TemplateVariables: { Name: name } } : {}),
          ...(where ? { Datacenters: where.split(",") } : {}),
        };
      }),
    }),
  };
}
