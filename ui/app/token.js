// One token: what it gives, its secret on request, and how long it lasts.

import { put } from "./api.js";
import { setToken } from "./credentials.js";
import { command, el, linkIn, pairs, when } from "./dom.js";
import { grants } from "./identities.js";
import { enc, go, namespaceFlag } from "./place.js";
import { field, record } from "./record.js";
import { needs } from "./rights.js";

function secret(held) {
  const shown = el("code", {}, "••••••••"),
    show = el(
      "button",
      {
        type: "button",
        onclick: () => {
          shown.textContent = shown.textContent === held.SecretID ? "••••••••" : held.SecretID;
          show.textContent = shown.textContent === held.SecretID ? "Hide" : "Show";
        },
      },
      "Show",
    );
  return el(
    "p",
    { class: "line" },
    "Secret ",
    shown,
    show,
    el(
      "button",
      {
        type: "button",
        onclick: async (event) => {
          await navigator.clipboard?.writeText(held.SecretID);
          event.target.textContent = navigator.clipboard ? "Copied" : "Select it to copy";
        },
      },
      "Copy",
    ),
  );
}

export const token = (main, id, signal) =>
  record(
    main,
    {
      id,
      path: "/v1/acl/token",
      home: "acls/tokens",
      what: "token",
      key: "AccessorID",
      title: (held) => held.Description || held.AccessorID,
      fields(held) {
        const description = el("input", { value: held.Description || "" }),
          ttl = el("input", { placeholder: "such as 8h; empty: never" });
        const local = el("input", { type: "checkbox", checked: Boolean(held.Local) }),
          given = grants(held, true);
        const fresh = [
          field("Expires after", ttl),
          el("label", { class: "line" }, local, "Valid in this datacenter only"),
        ];
        return {
          nodes: [field("Description", description), given.nodes, id ? null : fresh],
          read: () => ({
            Description: description.value,
            ...given.read(),
            ...(id ? {} : { Local: local.checked, ...(ttl.value.trim() ? { ExpirationTTL: ttl.value.trim() } : {}) }),
          }),
        };
      },
      actions: (held, say) => [
        el(
          "button",
          {
            type: "button",
            onclick: () => {
              if (confirm("Use this token in this browser?")) setToken(held.SecretID);
            },
          },
          "Use this token",
        ),
        needs(
          el(
            "button",
            {
              type: "button",
              onclick: async () => {
                try {
                  go(
                    `acls/tokens/${(await put(`/v1/acl/token/${enc(id)}/clone`, { Description: `${held.Description} (copy)` })).AccessorID}`,
                  );
                } catch (error) {
                  say(error.message, "bad");
                }
              },
            },
            "Clone",
          ),
          "acl",
          "write",
        ),
      ],
      beside: (held) =>
        el(
          "section",
          {},
          el("h2", {}, "Details"),
          held.SecretID ? secret(held) : null,
          pairs({
            Accessor: held.AccessorID,
            Scope: held.Local ? "this datacenter" : "all datacenters",
            Created: held.CreateTime ? when(held.CreateTime) : "",
            Expires: held.ExpirationTime ? when(held.ExpirationTime) : "never",
            "Auth method": held.AuthMethod
              ? linkIn(held.AuthMethodNamespace || undefined, `acls/auth-methods/${held.AuthMethod}`, held.AuthMethod)
              : "",
          }),
          command(`lictor acl token read${namespaceFlag()} -id ${held.AccessorID}`),
        ),
    },
    signal,
  );
