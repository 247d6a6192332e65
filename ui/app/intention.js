// One intention: allow, deny, or permissions that judge each request, in the order in which they are looked at.

import { call, follow, json } from "./api.js";
import { el, link, notice } from "./dom.js";
import { confirmChange, namesOf } from "./dryrun.js";
import { DEFAULT, edited, enc, goOn, place, qualified, unqualified } from "./place.js";

/** Deletes the intention at an exact URL. Without `unlock`, the denial that a deletion has written would stay. */
export async function deleteIntention(url) {
  const { Description: description } = await json("GET", url);
  return call("DELETE", description?.startsWith("Locked out by a deletion.") ? `${url}&unlock` : url);
}

/** The page of an intention, whose ends are given as `qualified` writes them; its address is the one in Consul's UI. */
export function pageOf(source, destination) {
  const ends = [source, destination].map(unqualified).flatMap(([name, ns]) => [DEFAULT, ns || DEFAULT, name]);
  return `intentions/${ends.map(enc).join(":")}`;
}

/** A checkbox for audit mode, and its label. */
export function auditChoice() {
  const box = el("input", { type: "checkbox" });
  return [
    box,
    el("label", { class: "line" }, box, "Audit mode: count and log what it would deny, without enforcing it"),
  ];
}

const METHODS = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];
const PATHS = { "": "any path", PathPrefix: "path begins with", PathExact: "path is", PathRegex: "path matches" };
const HEADERS = { Present: "is present", Exact: "is", Prefix: "begins with", Suffix: "ends with", Regex: "matches" };
const options = (words, chosen) =>
  Object.entries(words).map(([value, text]) => el("option", { value, selected: value === chosen }, text));

function headerRow(header, changed) {
  const kind = Object.keys(HEADERS).find((one) => header[one]) || "Present";
  const name = el("input", {
    "aria-label": "Header",
    placeholder: "x-header",
    value: header.Name || "",
    required: true,
  });
  const how = el("select", { "aria-label": "How the header matches" }, options(HEADERS, kind)),
    not = el("input", { type: "checkbox", checked: Boolean(header.Invert) });
  const value = el("input", { "aria-label": "Header value", value: kind === "Present" ? "" : header[kind] || "" });
  const adapt = () => {
    value.disabled = how.value === "Present";
  };
  how.addEventListener("change", adapt);
  adapt();
  const row = el(
    "div",
    { class: "line" },
    name,
    how,
    value,
    el("label", { class: "line" }, not, "not"),
    el(
      "button",
      {
        type: "button",
        "aria-label": "Remove header",
        onclick: () => {
          row.remove();
          changed();
        },
      },
      "✕",
    ),
  );
  row.read = () => ({
    Name: name.value.trim(),
    [how.value]: how.value === "Present" ? true : value.value,
    ...(not.checked ? { Invert: true } : {}),
  });
  return row;
}

/** A permission as a card of fields; `card.read()` gives it back with everything that the fields do not know. */
function permissionCard(permission, changed) {
  const http = permission.HTTP || {},
    kind = Object.keys(PATHS).find((one) => one && http[one]) || "";
  const action = el("select", { "aria-label": "Action" }, options({ allow: "allow", deny: "deny" }, permission.Action));
  const how = el("select", { "aria-label": "Path" }, options(PATHS, kind)),
    path = el("input", { "aria-label": "Path value", value: http[kind] || "", placeholder: "/" });
  const methods = METHODS.map((name) =>
    el("input", { type: "checkbox", value: name, checked: (http.Methods || []).includes(name) }),
  );
  const headers = el(
    "div",
    { class: "stack" },
    (http.Header || []).map((one) => headerRow(one, changed)),
  );
  const adapt = () => {
    path.hidden = !how.value;
    path.required = !path.hidden;
  };
  how.addEventListener("change", adapt);
  adapt();
  const move = (step) => () => {
    const other = step < 0 ? card.previousElementSibling : card.nextElementSibling;
    if (other) other[step < 0 ? "before" : "after"](card);
    changed();
  };
  const card = el(
    "li",
    { class: "card" },
    el("div", { class: "line" }, action, "requests where", how, path),
    el(
      "fieldset",
      { class: "line" },
      el("legend", { class: "soft" }, "Methods (none: all)"),
      methods.map((box) => el("label", { class: "line" }, box, box.value)),
    ),
    headers,
    el(
      "div",
      { class: "actions" },
      el(
        "button",
        {
          type: "button",
          onclick: () => {
            headers.append(headerRow({}, changed));
            changed();
          },
        },
        "Add header",
      ),
      el("button", { type: "button", onclick: move(-1), "aria-label": "Move up" }, "↑"),
      el("button", { type: "button", onclick: move(1), "aria-label": "Move down" }, "↓"),
      el(
        "button",
        {
          type: "button",
          class: "danger",
          onclick: () => {
            card.remove();
            changed();
          },
        },
        "Remove",
      ),
    ),
  );
  card.read = () => {
    const { PathExact, PathPrefix, PathRegex, Methods, Header, ...rest } = http,
      chosen = methods.filter((box) => box.checked).map((box) => box.value);
    const wanted = {
      ...rest,
      ...(how.value ? { [how.value]: path.value } : {}),
      ...(chosen.length ? { Methods: chosen } : {}),
      ...(headers.children.length ? { Header: [...headers.children].map((row) => row.read()) } : {}),
    };
    return { ...permission, Action: action.value, HTTP: wanted };
  };
  return card;
}

export function intention(main, id, signal) {
  const parts = id.split(":"),
    isFull = parts.length > 3;
  const source = isFull ? qualified(parts[2], parts[1]) : parts[0],
    destination = qualified(parts.at(-1), isFull ? parts.at(-2) : "");
  const url = `/v1/connect/intentions/exact?source=${enc(source)}&destination=${enc(destination)}`;
  const [note, say] = notice();
  const action = el("select", {}, options({ allow: "allow all", deny: "deny all", "": "use HTTP rules" }, "allow"));
  const description = el("input", {}),
    cards = el("ul", { class: "stack" });
  const touched = () => edited(signal),
    add = (one) => cards.append(permissionCard(one, touched));
  const more = el(
    "button",
    {
      type: "button",
      onclick: () => {
        add({ Action: "allow", HTTP: { PathPrefix: "/" } });
        touched();
      },
    },
    "Add permission",
  );
  const requests = el(
    "section",
    {},
    el(
      "p",
      { class: "soft" },
      "The first matching permission decides. A request that matches none is treated as if there were no intention. The destination needs ",
      el("code", {}, "protocol = http"),
      ".",
    ),
    cards,
    more,
  );
  const adapt = () => {
    requests.hidden = Boolean(action.value);
    if (!action.value && !cards.children.length) add({ Action: "allow", HTTP: { PathPrefix: "/" } });
  };
  const [audit, auditLabel] = auditChoice(),
    names = namesOf(source, destination);
  let held = null;
  const save = async (event) => {
    event.preventDefault();
    const permissions = action.value ? undefined : [...cards.children].map((card) => card.read());
    if (permissions && !permissions.length)
      return say("Add a permission, or choose to allow or deny all calls.", "bad");
    const wanted = {
      Action: action.value || undefined,
      Permissions: permissions,
      Description: description.value,
      Meta: held?.Meta,
      Audit: audit.checked || undefined,
    };
    if (!(await confirmChange({ WriteIntentions: [{ ...names, ...wanted }] }, "Save", signal)))
      return say("Not saved.", "warn");
    try {
      await call("PUT", url, { body: JSON.stringify(wanted) });
      edited(signal, false);
      say("Saved.", "good");
    } catch (error) {
      say(error.message, "bad");
    }
  };
  const erase = el("button", { type: "button", class: "danger", hidden: true }, "Delete");
  const form = el(
    "form",
    { class: "stack", onsubmit: save, oninput: touched },
    el("label", {}, "Calls", action),
    el("label", {}, "Description", description),
    requests,
    auditLabel,
    el("div", { class: "actions" }, el("button", { class: "main" }, "Save"), erase),
  );
  erase.addEventListener("click", async () => {
    if (
      !confirm(`Delete the intention ${source} → ${destination}?`) ||
      !(await confirmChange({ DeleteIntentions: [names] }, "Delete", signal))
    )
      return;
    try {
      await deleteIntention(url);
      goOn(signal, "intentions");
    } catch (error) {
      say(error.message, "bad");
    }
  });
  action.addEventListener("change", adapt);
  main.append(
    el("p", { class: "trail" }, link("intentions", "Intentions"), " /"),
    el("h1", {}, `${source} → ${destination}`),
    note,
    form,
  );
  follow(
    url,
    signal,
    (found) => {
      if (place.unsaved) {
        if (found?.ModifyIndex !== held?.ModifyIndex)
          say("Someone else has changed this intention while you were editing.", "bad");
        return;
      }
      held = found;
      erase.hidden = !found;
      if (!found) say("This intention does not exist yet. Save to create it.", "");
      action.value = found && !found.Permissions?.length ? found.Action : found ? "" : "allow";
      description.value = found?.Description || "";
      audit.checked = Boolean(found?.Audit);
      cards.replaceChildren();
      (found?.Permissions || []).forEach(add);
      adapt();
    },
    { into: note, what: "the intention" },
  );
}
