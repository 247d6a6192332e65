// One role: what tokens and logins get that have it.

import { el } from "./dom.js";
import { grants } from "./identities.js";
import { field, record } from "./record.js";
import { holders } from "./policy.js";

export const role = (main, id, signal) =>
  record(
    main,
    {
      id,
      path: "/v1/acl/role",
      home: "acls/roles",
      what: "role",
      title: (held) => held.Name,
      fields(held) {
        const name = el("input", { value: held.Name || "", required: true }),
          description = el("input", { value: held.Description || "" }),
          given = grants(held, false);
        return {
          nodes: [field("Name", name), field("Description", description), given.nodes],
          read: () => ({ Name: name.value.trim(), Description: description.value, ...given.read() }),
        };
      },
      beside: (held) => holders(`role=${held.ID}`, signal),
    },
    signal,
  );
