// One configuration entry as text, in JSON or as HCL for files, and what the servers say of it.

import { call, follow, json, put } from "./api.js";
import { command, el, link, notice, quoted } from "./dom.js";
import { confirmChange } from "./dryrun.js";
import { editor } from "./editor.js";
import { hcl } from "./hcl.js";
import { edited, enc, goOn, namespaceFlag, place } from "./place.js";

/** Kinds of which there is only one entry, and what that is called. */
export const ONLY_NAMES = { "proxy-defaults": "global", mesh: "mesh", "exported-services": "default" };
const KEPT_BY_SERVER = new Set(["CreateIndex", "ModifyIndex", "Hash"]),
  REMEMBERED = "lictor-entry-language";

const AUTHORIZING = new Set(["service-intentions", "workload-policy"]);

const asJson = (entry) => JSON.stringify(entry, null, 2);
const LANGUAGES = { JSON: asJson, HCL: hcl };
const withoutServers = (entry) => Object.fromEntries(Object.entries(entry).filter(([key]) => !KEPT_BY_SERVER.has(key)));
/** A field of an entry; files may write its name as they like. */
const fieldOf = (entry, name) => Object.entries(entry || {}).find(([key]) => key.toLowerCase() === name)?.[1];

/** The entry that a text describes. Raises Error with what is wrong. The agent reads HCL, as it does for files. */
async function parsed(text, language) {
  if (language === "HCL") {
    const { Error: flaw, Value: value } = await put(
      "/v1/internal/ui/text-check?language=hcl&value",
      { Text: text },
      "POST",
    );
    if (flaw) throw new Error(`This is not valid HCL: ${flaw}`);
    return value;
  }
  try {
    return JSON.parse(text);
  } catch (error) {
    throw new Error(`This is not valid JSON: ${error.message}`);
  }
}

export function entry(main, kind, name, signal) {
  const url = `/v1/config/${enc(kind)}/${enc(name)}`;
  const area = el("textarea", { spellcheck: false, disabled: true, class: "tall", "aria-label": "Entry" });
  const save = el("button", { class: "main", disabled: true }, "Save"),
    erase = el("button", { type: "button", class: "danger", hidden: true }, "Delete");
  const [note, say] = notice();
  let held = null,
    saving = false,
    language = localStorage.getItem(REMEMBERED) === "HCL" ? "HCL" : "JSON";
  const [field, paint] = editor(area, () => language.toLowerCase());
  const mayChange = (change, verb) => !AUTHORIZING.has(kind) || confirmChange(change, verb, signal);
  area.addEventListener("input", () => edited(signal));
  const show = (found) => {
    if (saving) return;
    if (place.unsaved) {
      if (found?.ModifyIndex !== held?.ModifyIndex)
        say("Someone else has changed this entry while you were editing.", "bad");
      return;
    }
    held = found;
    area.value = LANGUAGES[language](withoutServers(found || { Kind: kind, Name: name }));
    area.disabled = save.disabled = choice.disabled = false;
    paint();
    erase.hidden = !found;
    if (!found) say("This entry does not exist yet. Save to create it.", "");
  };
  const translate = async (event) => {
    const wanted = event.target.value,
      text = area.value;
    area.readOnly = true;
    try {
      const found = await parsed(text, language);
      if (area.value !== text) return await translate(event); // Somebody else has changed the entry meanwhile.
      area.value = LANGUAGES[wanted](found);
      language = wanted;
      paint();
      localStorage.setItem(REMEMBERED, language);
      hint.hidden = language !== "HCL";
      say("");
    } catch (error) {
      say(error.message, "bad");
      for (const one of choice.querySelectorAll("input")) one.checked = one.value === language;
    } finally {
      area.readOnly = saving;
    }
    return undefined;
  };
  const choice = el(
    "fieldset",
    { class: "either", disabled: true, onchange: translate },
    el("legend", {}, "Format"),
    Object.keys(LANGUAGES).map((one) =>
      el("label", {}, el("input", { type: "radio", name: "language", value: one, checked: one === language }), one),
    ),
  );
  const hint = el("p", { class: "soft", hidden: language !== "HCL" }, "Comments are not stored.");
  const store = async (event) => {
    event.preventDefault();
    saving = area.readOnly = save.disabled = true;
    try {
      const wanted = await parsed(area.value, language);
      if (fieldOf(wanted, "kind") !== kind || (fieldOf(wanted, "name") || ONLY_NAMES[kind]) !== name)
        return say(`Kind and Name must stay ${kind} and ${name}.`, "bad");
      if (place.ns && (fieldOf(wanted, "namespace") || place.ns) !== place.ns)
        return say(`Namespace must stay ${place.ns}.`, "bad");
      if (!(await mayChange({ Write: [wanted] }, "Save"))) return say("Not saved.", "warn");
      // A number may have more digits than it would keep here, so JSON goes as it was typed.
      const done = await json("PUT", `/v1/config?cas=${held?.ModifyIndex || 0}`, {
        body: language === "JSON" ? area.value : asJson(wanted),
      });
      if (!done)
        return say("Not saved: someone else has changed this entry. Reload the page to see their version.", "bad");
      saving = false;
      edited(signal, false);
      say("Saved.", "good");
      show(await json("GET", url, { signal }));
    } catch (error) {
      if (!signal.aborted) say(error.message, "bad");
    } finally {
      saving = area.readOnly = save.disabled = false;
    }
    return undefined;
  };
  erase.addEventListener("click", async () => {
    if (
      !confirm(`Delete ${kind} ${name}?`) ||
      !(await mayChange({ Delete: [{ Kind: kind, Name: name, Namespace: place.ns || undefined }] }, "Delete"))
    )
      return;
    try {
      await call("DELETE", url);
    } catch (error) {
      return say(error.message, "bad");
    }
    goOn(signal, "config");
  });
  main.append(
    el("p", { class: "trail" }, link("config", "Configuration"), " / ", link(`config/${enc(kind)}`, kind), " /"),
    el("h1", {}, name),
    note,
    el("form", { class: "stack", onsubmit: store }, choice, field, hint, el("div", { class: "actions" }, save, erase)),
    command(`lictor config read${namespaceFlag()} -kind ${kind} -name ${quoted(name)}`),
  );
  follow(url, signal, show, { into: note, what: "the entry" });
}
