// Namespaces: all of them, and one with the rights and quotas that apply in it.

import { call, json, put } from "./api.js";
import { chips } from "./chips.js";
import { command, count, el, link, linkIn, loading, notice, state, withCode } from "./dom.js";
import { listing } from "./listing.js";
import { DEFAULT, edited, enc, go, goOn, place } from "./place.js";
import { field } from "./record.js";
import { updateNamespaces } from "./scope.js";

/** For each quota its label, and how an amount of it is told. */
const QUOTAS = {
  KeyBytes: { label: "Bytes of keys and values", told: (amount) => `${amount.toLocaleString()} bytes of keys` },
  Instances: { label: "Service instances", told: (amount) => count(amount, "instance") },
  Sessions: { label: "Sessions", told: (amount) => count(amount, "session") },
  OtherBytes: {
    label: "Bytes of everything else",
    told: (amount) => `${amount.toLocaleString()} other bytes`,
    unset: "follows the instances",
  },
};

const metaLines = (meta) => Object.entries(meta || {}).map(([key, value]) => `${key}=${value}`);

function row(one) {
  const edit = link(`namespaces/${enc(one.Name)}/edit`, "Edit");
  edit.setAttribute("aria-label", `Edit ${one.Name}`);
  return el(
    "li",
    {},
    el("span", { class: "name" }, one.DeletedAt ? one.Name : linkIn(one.Name, "overview", one.Name)),
    el("span", { class: "soft" }, one.Description),
    Object.entries(QUOTAS).map(([name, { told }]) =>
      one.Quotas?.[name] ? el("span", { class: "tag" }, `at most ${told(one.Quotas[name])}`) : null,
    ),
    one.DeletedAt ? state("warning", "being deleted") : edit,
  );
}

export function namespaces(main, [name, action], signal) {
  // A namespace may be called "create", too.
  if (name) return namespace(main, name === "create" && !action ? "" : name, signal);
  const make = link("namespaces/create", "New namespace");
  make.className = "button main";
  main.append(
    el("h1", {}, "Namespaces"),
    el(
      "p",
      { class: "lead" },
      "Each namespace has its own services, keys, tokens and mesh configuration, so that teams or environments can use the same names. Nodes are shared.",
    ),
    el("p", { class: "actions" }, make),
    listing({
      path: "/v1/namespaces",
      signal,
      noun: "namespace",
      placeholder: "Search by name, description or metadata",
      row,
      from: (found) => {
        updateNamespaces(found || []);
        return found || [];
      },
      nothing: "Your token may not see any namespace.",
      told: (one) => [one.Name, one.Description, ...metaLines(one.Meta)],
    }),
  );
  return undefined;
}

/** The fields of a namespace; `read()` gives it back in the API's form, and raises Error for what cannot be one. */
function fields(held) {
  const name = el("input", {
    value: held.Name || "",
    required: true,
    readOnly: Boolean(held.Name),
    maxLength: 63,
    pattern: "[a-z0-9]([a-z0-9\\-]*[a-z0-9])?",
    placeholder: "lower-case letters, digits and hyphens",
    title: "Lower-case letters, digits and inner hyphens",
  });
  const description = el("input", { value: held.Description || "" }),
    meta = chips("Metadata", metaLines(held.Meta), { placeholder: "team=payments" });
  const links = (label, kind, noun, list) =>
    chips(
      label,
      (list || []).map((one) => one.Name || one.ID),
      {
        placeholder: `Name of a ${noun} in default`,
        suggestions: json("GET", `/v1/acl/${kind}${place.enabled ? `?ns=${DEFAULT}` : ""}`).then((found) =>
          found.map((one) => one.Name),
        ),
      },
    );
  const policies = links("Default policies", "policies", "policy", held.ACLs?.PolicyDefaults),
    roles = links("Default roles", "roles", "role", held.ACLs?.RoleDefaults);
  const quotas = Object.keys(QUOTAS).map((key) =>
    el("input", {
      name: key,
      inputmode: "numeric",
      pattern: "[0-9]{1,15}",
      placeholder: QUOTAS[key].unset ?? "no limit",
      value: String(held.Quotas?.[key] || ""),
    }),
  );
  const used = (key) => (held.Usage ? ` (now ${held.Usage[key].toLocaleString()})` : "");
  // A link whose name the token may not see is shown, and kept, by its ID.
  const linked = (box, before) =>
    box.read().map((text) => (before?.some((one) => one.ID === text) ? { ID: text } : { Name: text }));
  const pair = (line) => {
    if (line.indexOf("=") < 1) throw new Error(`Metadata must have the form key=value, but has ${line}.`);
    return [line.slice(0, line.indexOf("=")), line.slice(line.indexOf("=") + 1)];
  };
  return {
    nodes: [
      field("Name", name),
      field("Description", description),
      meta,
      el("h2", {}, "Access"),
      el("p", { class: "soft" }, "These apply to every token of the namespace, where its own rules say nothing."),
      policies,
      roles,
      el("h2", {}, "Quotas"),
      el("p", { class: "soft" }, "They apply in each datacenter. A write that would exceed one is refused."),
      el(
        "div",
        { class: "stack three" },
        quotas.map((input) => field(QUOTAS[input.name].label + used(input.name), input)),
      ),
    ],
    read: () => ({
      Name: name.value,
      Description: description.value,
      Meta: Object.fromEntries(meta.read().map(pair)),
      ACLs: {
        PolicyDefaults: linked(policies, held.ACLs?.PolicyDefaults),
        RoleDefaults: linked(roles, held.ACLs?.RoleDefaults),
      },
      Quotas: Object.fromEntries(quotas.map((input) => [input.name, Number(input.value)])),
    }),
  };
}

async function namespace(main, name, signal) {
  const [note, say] = notice(),
    body = el("div"),
    url = `/v1/namespace/${enc(name)}`;
  // What stands against the first namespace is a list, a line for each reason.
  const refuse = (error) => {
    const [first, ...more] = error.message.trim().split("\n");
    say(
      first,
      "bad",
      more.length
        ? el(
            "ul",
            { class: "reasons" },
            more.filter((line) => line.trim()).map((line) => el("li", {}, withCode(line.replace(/^- /, "")))),
          )
        : null,
    );
    note.scrollIntoView({ block: "nearest" });
  };
  main.append(
    el("p", { class: "trail" }, link("namespaces", "Namespaces"), " /"),
    el("h1", {}, name || "New namespace"),
    name || place.enabled
      ? ""
      : el(
          "p",
          { class: "note warn" },
          "The first namespace enables namespaces for good: from then on, the cluster's data cannot be read by Consul or by earlier releases of lictor. What exists now stays in default.",
        ),
    note,
    body,
  );
  let held = {};
  if (name) {
    const loaded = loading(body, "this namespace");
    try {
      held = await json("GET", `${url}?usage`, { signal });
    } catch (error) {
      return refuse(error);
    } finally {
      loaded();
    }
  }
  const { nodes, read } = fields(held),
    save = el("button", { class: "main" }, name ? "Save" : "Create namespace");
  const store = async (event) => {
    event.preventDefault();
    save.disabled = true;
    try {
      const wanted = read();
      // The servers would replace the one that exists.
      if (!name && (await json("GET", `/v1/namespace/${enc(wanted.Name)}`).catch(() => null)))
        return say(`The namespace ${wanted.Name} exists already.`, "bad");
      await put(name ? url : "/v1/namespace", wanted);
      await updateNamespaces();
      edited(signal, false);
      if (name) say("Saved.", "good");
      else goOn(signal, "namespaces");
    } catch (error) {
      refuse(error);
    } finally {
      save.disabled = false;
    }
    return undefined;
  };
  const remove = async () => {
    const typed = prompt(
      `This deletes all services, keys, sessions, tokens and configuration entries in ${name}, and cannot be undone. To confirm, type its name:`,
      "",
    );
    if (typed !== name) return typed === null ? undefined : say("Not deleted: the name does not match.", "bad");
    try {
      await call("DELETE", url);
    } catch (error) {
      return refuse(error);
    }
    edited(signal, false);
    return signal.aborted ? undefined : go("namespaces", place.ns === name ? DEFAULT : place.ns);
  };
  body.append(
    el(
      "form",
      { class: "stack", onsubmit: store, oninput: () => edited(signal) },
      nodes,
      el(
        "div",
        { class: "actions" },
        save,
        name && name !== DEFAULT ? el("button", { type: "button", class: "danger", onclick: remove }, "Delete") : null,
      ),
    ),
    command(name ? `lictor namespace read ${name}` : "lictor namespace create -name=shop"),
  );
  return undefined;
}
