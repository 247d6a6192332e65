// Peers: clusters that offer each other services. One makes a token, the other connects with it.

import { call, follow, put } from "./api.js";
import { command, el, empty, link, linkIn, notice, pairs, quoted, reason, serviceLink, state, when } from "./dom.js";
import { hidden, listing } from "./listing.js";
import { DEFAULT, enc, go, place, qualified } from "./place.js";
import { needs } from "./rights.js";

const STATES = {
  ACTIVE: "passing",
  PENDING: "warning",
  ESTABLISHING: "warning",
  FAILING: "critical",
  TERMINATED: "critical",
  DELETING: "critical",
};
const REASONS = {
  PENDING: "The other cluster has not used the token yet.",
  ESTABLISHING: "This cluster is connecting to the other one.",
  FAILING: "The other cluster is not responding. Check that its servers are running and can be reached from here.",
  TERMINATED: "The other cluster has ended this peering. End it here too, or connect again with a new token.",
  DELETING: "This peering is being deleted.",
};
const stateOf = (one) => state(STATES[one.State] || "warning", one.State.toLowerCase());

export function peers(main, [name], signal) {
  if (name) return peer(main, name, signal);
  const [note, say] = notice(),
    called = el("input", { required: true, placeholder: "Name of the peer in this cluster" }),
    token = el("textarea", {
      class: "short",
      spellcheck: false,
      placeholder: "Leave empty to generate a token for the other cluster",
    });
  const add = async (event) => {
    event.preventDefault();
    const peerName = called.value.trim();
    try {
      if (token.value.trim()) {
        await put("/v1/peering/establish", { PeerName: peerName, PeeringToken: token.value.trim() }, "POST");
        return go(`peers/${enc(peerName)}`);
      }
      const made = await put("/v1/peering/token", { PeerName: peerName }, "POST");
      say(
        "Use this token in the other cluster. It works once, and is not shown again.",
        "good",
        el("pre", { tabIndex: 0 }, made.PeeringToken),
        el("button", { type: "button", onclick: () => navigator.clipboard?.writeText(made.PeeringToken) }, "Copy"),
      );
    } catch (error) {
      say(error.message, "bad");
    }
    return undefined;
  };
  const connect = el("button", { class: "main" }, "Generate token");
  token.addEventListener("input", () => {
    connect.textContent = token.value.trim() ? "Connect" : "Generate token";
  });
  main.append(
    el("h1", {}, "Peers"),
    el(
      "p",
      { class: "lead" },
      "Peers are other clusters that share services with this one. One cluster generates a token, and the other connects with it.",
    ),
    note,
    el(
      "form",
      { class: "stack", onsubmit: add },
      el("label", {}, "Peer", called),
      el("label", {}, "Peering token", token),
      el("div", { class: "actions" }, connect),
    ),
    listing({
      path: "/v1/peerings",
      signal,
      noun: "peer",
      told: (one) => [one.Name, one.State],
      fail: hidden('peering = "read"'),
      nothing: "No peers yet.",
      row: (one) =>
        el(
          "li",
          {},
          stateOf(one),
          el("span", { class: "name" }, link(`peers/${enc(one.Name)}`, one.Name)),
          el(
            "span",
            { class: "soft" },
            `${one.StreamStatus?.ImportedServices?.length || 0} imported, ${one.StreamStatus?.ExportedServices?.length || 0} exported`,
          ),
          reason(REASONS[one.State]),
        ),
    }),
  );
  needs(connect, "peering", "write");
  return undefined;
}

function peer(main, name, signal) {
  const [note, say] = notice(),
    body = el("div"),
    erase = el(
      "button",
      {
        type: "button",
        class: "danger",
        onclick: async () => {
          if (!confirm(`End the peering with ${name}? Calls between the clusters will fail.`)) return;
          try {
            await call("DELETE", `/v1/peering/${enc(name)}`);
            go("peers");
          } catch (error) {
            say(error.message, "bad");
          }
        },
      },
      "End peering",
    );
  main.append(
    el("p", { class: "trail" }, link("peers", "Peers"), " /"),
    el("h1", {}, name),
    note,
    body,
    el("p", { class: "actions" }, erase),
  );
  needs(erase, "peering", "write");
  const names = (list, nothing, page) =>
    list?.length
      ? el(
          "ul",
          { class: "rows" },
          list
            .slice(0, 500)
            .map((one) =>
              el(
                "li",
                {},
                el(
                  "span",
                  { class: "name" },
                  page ? serviceLink(place.ns && !one.includes("/") ? qualified(one, DEFAULT) : one) : one,
                ),
              ),
            ),
        )
      : empty(...nothing);
  follow(
    `/v1/peering/${enc(name)}`,
    signal,
    (found) => {
      if (!found) return body.replaceChildren(empty("This peer no longer exists."));
      const { StreamStatus: stream = {}, Remote: remote = {} } = found;
      return body.replaceChildren(
        el("p", { class: "line" }, stateOf(found)),
        reason(REASONS[found.State]) || "",
        pairs({
          "Last heartbeat": stream.LastHeartbeat ? when(stream.LastHeartbeat) : "",
          Datacenter: remote.Datacenter,
          Servers: found.PeerServerAddresses?.join(", "),
          ...found.Meta,
        }),
        el("h2", {}, "Imported services"),
        names(
          stream.ImportedServices,
          ["None yet. The peer exports services with an ", el("code", {}, "exported-services"), " entry."],
          false,
        ),
        el("h2", {}, "Exported services"),
        names(
          stream.ExportedServices,
          ["None yet. ", linkIn(DEFAULT, "config/exported-services/default", "Export services")],
          true,
        ),
        command(`lictor peering read -name ${quoted(name)}`),
      );
    },
    { into: body, what: "this peer" },
  );
}
