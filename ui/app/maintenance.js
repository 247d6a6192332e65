// Taking a node, or one instance, out of service for a while. An agent does it for what runs with it; nodes without an
// agent are only rows of the catalog, which are changed there. Other agents have to be told where they run.

import { call, json, put } from "./api.js";
import { command, el, quoted } from "./dom.js";
import { DEFAULT, enc, namespaceFlag, place } from "./place.js";
import { needs } from "./rights.js";

let own;
/** The name of the node whose agent serves this page; "" when the token may not know. */
const ownNode = () =>
  (own ??= json("GET", "/v1/agent/self").then(
    (found) => found.Config.NodeName,
    () => {
      own = undefined;
      return "";
    },
  ));

/** Puts the check that means maintenance into the catalog, or takes it out. */
function inCatalog({ node, service }, id, begin, reason) {
  const scope = place.ns && !service ? `?ns=${DEFAULT}` : ""; // A node's own checks are there.
  if (!begin) return put(`/v1/catalog/deregister${scope}`, { Node: node, CheckID: id });
  const check = {
    Node: node,
    CheckID: id,
    ServiceID: service,
    Name: `${service ? "Service" : "Node"} Maintenance Mode`,
    Status: "critical",
    Notes: reason || "Maintenance mode is enabled.",
  };
  return put(`/v1/catalog/register${scope}`, { Node: node, SkipNodeUpdate: true, Check: check });
}

/**
 * A button for a node, or for the instance with the ID `service` of `name` on it, and the command that does the same;
 * `checks` are all that it has.
 */
export function maintenance({ node, address, service = "", name = "" }, checks, say) {
  const id = service ? `_service_maintenance:${service}` : "_node_maintenance",
    begin = !(checks || []).some((check) => check.CheckID === id);
  const box = el("span", { class: "actions" }),
    path = service ? `/v1/agent/service/maintenance/${enc(service)}` : "/v1/agent/maintenance";
  const words = `lictor maint ${begin ? "-enable" : "-disable"}${service ? `${namespaceFlag()} -service=${quoted(service)}` : ""}`;
  const button = (act) => {
    const made = el(
      "button",
      {
        type: "button",
        onclick: async () => {
          const reason = begin ? prompt(`Put ${service || node} into maintenance mode. Reason:`, "") : "";
          if (reason === null) return;
          try {
            await act(reason);
          } catch (error) {
            say(error.message, "bad");
          }
        },
      },
      begin ? "Start maintenance" : "End maintenance",
    );
    box.append(made);
    needs(made, service ? "service" : "node", "write", service ? name : node);
  };
  const told = (text) => box.append(el("details", {}, el("summary", {}, "On the command line"), command(text)));
  ownNode().then((here) => {
    if (here === node && place.dc === place.own) {
      button((reason) => call("PUT", `${path}?enable=${begin}&reason=${enc(reason)}`));
      told(words);
    } else if ((checks || []).some((check) => check.CheckID === "serfHealth")) {
      box.append(
        el(
          "details",
          {},
          el("summary", {}, `${begin ? "Start" : "End"} maintenance`),
          el("p", { class: "soft" }, `Only the agent on ${node} can do this. Run there:`),
          command(words),
          el("p", { class: "soft" }, "Or from here, if its HTTP API is reachable:"),
          command(`${words} -http-addr=${address}:8500`),
        ),
      );
    } else button((reason) => inCatalog({ node, service }, id, begin, reason));
  });
  return box;
}
