// The mesh's certificates: roots and how long they last, and the authority that signs.

import { call, follow, json } from "./api.js";
import { command, el, loading, notice, pairs, when } from "./dom.js";
import { lasting } from "./expiry.js";
import { needs } from "./rights.js";

function root(one, domain) {
  return el(
    "li",
    { class: "card" },
    el(
      "div",
      { class: "line" },
      lasting(one.NotAfter),
      el("span", { class: "name" }, one.Name),
      el("span", { class: `tag ${one.Active ? "strong" : ""}` }, one.Active ? "active" : "trusted"),
    ),
    pairs({
      "Trust domain": domain,
      Expires: when(one.NotAfter),
      "Valid since": when(one.NotBefore),
      Key: `${one.PrivateKeyType} ${one.PrivateKeyBits}`,
      Serial: String(one.SerialNumber),
      Intermediates: one.IntermediateCerts?.length ? String(one.IntermediateCerts.length) : "",
    }),
    el("details", {}, el("summary", {}, "Certificate"), el("pre", { tabIndex: 0 }, one.RootCert)),
  );
}

export function certificates(main, parts, signal) {
  const [note, say] = notice(),
    roots = el("div"),
    area = el("textarea", { spellcheck: false }),
    save = el("button", { class: "main" }, "Save"),
    form = el("form", { class: "stack" });
  const agents = el("div");
  main.append(
    el("h1", {}, "Certificates"),
    el(
      "p",
      { class: "lead" },
      "Services in the mesh identify themselves with certificates signed by this cluster's certificate authority. They are renewed automatically, including when the root certificate changes.",
    ),
    note,
    roots,
    el("h2", {}, "This agent"),
    agents,
    el("h2", {}, "Certificate authority"),
    form,
    command("lictor connect ca get-config"),
  );
  follow(
    "/v1/connect/ca/roots",
    signal,
    (found) =>
      roots.replaceChildren(
        el(
          "ul",
          { class: "cards" },
          (found?.Roots || []).map((one) => root(one, found.TrustDomain)),
        ),
      ),
    { into: roots, what: "the root certificates" },
  );
  loading(agents, "this agent's certificates");
  const loaded = loading(form, "the configuration");
  json("GET", "/v1/agent/metrics", { signal }).then(
    (found) => {
      const left = new Map((found.Gauges || []).map((one) => [one.Name.replace(/^[^.]+\./, ""), one.Value])),
        until = (seconds) => lasting(Date.now() + seconds * 1000);
      const known = {
        "TLS certificate": left.get("agent.tls.cert.expiry"),
        "Signing certificate": left.get("mesh.active-signing-ca.expiry"),
        "Root certificate": left.get("mesh.active-root-ca.expiry"),
      };
      const rows = Object.entries(known).filter(([, seconds]) => seconds > 0);
      agents.replaceChildren(
        rows.length
          ? pairs(Object.fromEntries(rows.map(([name, seconds]) => [name, until(seconds)])))
          : el("p", { class: "soft" }, "This agent has no certificate."),
      );
    },
    (error) =>
      agents.replaceChildren(
        el(
          "p",
          { class: "soft" },
          error.status === 403 ? 'Your token needs agent "…" { policy = "read" }.' : error.message,
        ),
      ),
  );
  json("GET", "/v1/connect/ca/configuration", { signal }).then(
    ({ CreateIndex, ModifyIndex, State, ...held }) => {
      loaded();
      area.value = JSON.stringify(held, null, 2);
      form.append(
        el("label", {}, "Configuration as JSON", area),
        el(
          "p",
          { class: "soft" },
          "Changing the provider, the type of key, or the ",
          el("code", {}, "PrivateKey"),
          " and ",
          el("code", {}, "RootCert"),
          " creates a new root certificate. The old one stays trusted until all its certificates are replaced.",
        ),
        el("div", { class: "actions" }, save),
      );
      needs(save, "operator", "write");
    },
    (error) =>
      loaded(error.status === 403 ? 'Your token needs operator = "read" to see the configuration.' : error.message),
  );
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    let wanted;
    try {
      wanted = JSON.parse(area.value);
    } catch (error) {
      return say(`This is not valid JSON: ${error.message}`, "bad");
    }
    if (
      !confirm("Save the configuration of the certificate authority? A different key creates a new root certificate.")
    )
      return undefined;
    save.disabled = true;
    try {
      await call("PUT", "/v1/connect/ca/configuration", { body: JSON.stringify(wanted) });
      say("Saved.", "good");
    } catch (error) {
      say(error.message, "bad");
    }
    save.disabled = false;
    return undefined;
  });
}
