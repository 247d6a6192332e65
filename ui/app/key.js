// One key: its value as text, judged while it is typed, its flags, and who holds its lock.

import { follow, json, put } from "./api.js";
import { command, el, link, notice, quoted } from "./dom.js";
import { editor } from "./editor.js";
import { erase } from "./keyfiles.js";
import { edited, enc, encPath, goOn, namespaceFlag } from "./place.js";
import { offerUndo } from "./undo.js";

const PAUSE_MS = 250,
  MAX_CHECKED = 60_000;
export const folderPage = (prefix) => `kv/${encPath(prefix)}`;
export const keyPage = (path) => (path.endsWith("/") ? folderPage(path) : `kv/${encPath(path)}/edit`);

function decode(base64) {
  const bytes = Uint8Array.from(atob(base64 || ""), (c) => c.charCodeAt(0));
  try {
    return { text: new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes) };
  } catch {
    return { size: bytes.length };
  }
}

/** The language of a value: that of the key's ending, else JSON where it looks like it. */
function languageOf(path, text) {
  const ending = /\.(json|ya?ml|hcl)$/i.exec(path)?.[1].toLowerCase();
  return ending ? ending.replace("yml", "yaml") : /^\s*[[{]/.test(text) ? "json" : "";
}

/** What is wrong with a text in its language; "" when nothing is, or nobody can tell. */
async function flaw(path, text) {
  const language = text.trim() ? languageOf(path, text) : "";
  if (language === "json") {
    try {
      JSON.parse(text);
      return "";
    } catch (error) {
      return `This is not valid JSON: ${error.message}`;
    }
  }
  if (!language || text.length > MAX_CHECKED) return "";
  const found = await put(`/v1/internal/ui/text-check?language=${language}`, { Text: text }, "POST").catch(() => ({}));
  return found.Error ? `This is not valid ${language.toUpperCase()}: ${found.Error}` : "";
}

async function holder(session) {
  const [found] = await json("GET", `/v1/session/info/${enc(session)}`).catch(() => []);
  return found
    ? [
        "Locked by session ",
        el("strong", {}, found.Name || session),
        " on ",
        link(`nodes/${enc(found.Node)}`, found.Node),
        ".",
      ]
    : [`Locked by session ${session}.`];
}

// While the reader types, nothing but their own saved text may change what the field holds or what a save is based on.
export function key(main, path, trail, signal) {
  const area = el("textarea", { id: "value", spellcheck: false, disabled: true });
  const save = el("button", { class: "main", disabled: true }, "Save"),
    flags = el("input", { inputmode: "numeric", pattern: "[0-9]{1,15}", value: "0", disabled: true });
  const [note, tell] = notice(),
    hint = el("p", { class: "soft", role: "status" }),
    lock = el("p", { class: "soft" });
  const [field, paint] = editor(area, (text) => languageOf(path, text));
  const url = `/v1/kv/${encPath(path)}`;
  let held = null,
    dirty = false,
    sent,
    timer = 0;
  const touched = (state) => {
    dirty = state;
    edited(signal, state);
  };
  const judge = async () => {
    const text = area.value,
      found = await flaw(path, text);
    if (text === area.value && !area.disabled) {
      hint.textContent = found;
      hint.className = found ? "flaw" : "soft";
    }
  };
  area.addEventListener("input", () => {
    touched(true);
    clearTimeout(timer);
    timer = setTimeout(judge, PAUSE_MS);
  });
  flags.addEventListener("input", () => touched(true));
  const say = (text, good) => tell(text, good ? "good" : "bad");
  const show = (row) => {
    const { text, size } = decode(row?.Value),
      moved = row?.ModifyIndex !== held?.ModifyIndex;
    if (dirty && moved && (!row || text !== sent))
      return say("Someone else has changed this key while you were editing.", false);
    if (row?.Session !== held?.Session) {
      lock.replaceChildren();
      if (row?.Session) holder(row.Session).then((words) => lock.replaceChildren(...words));
    }
    held = row;
    if (dirty) return undefined;
    // A textarea turns \r\n into \n, and JavaScript's numbers cannot hold every flag: such keys would not survive a
    // save.
    const kept = text !== undefined && !text.includes("\r") && Number.isSafeInteger(row?.Flags ?? 0);
    area.disabled = flags.disabled = save.disabled = !kept;
    area.value = text ?? `(${size} bytes of binary data, which cannot be edited here)`;
    paint();
    hint.className = "soft";
    flags.value = String(row?.Flags || 0);
    hint.textContent =
      text !== undefined && !kept
        ? "This value cannot be edited here, because the browser would change its line endings or flags."
        : "";
    return kept ? judge() : undefined;
  };
  const store = async (event) => {
    event.preventDefault();
    save.disabled = true;
    sent = area.value;
    const sentFlags = flags.value;
    try {
      const problem = await flaw(path, sent);
      if (signal.aborted) return undefined;
      if (problem && !confirm(`${problem}\n\nSave it anyway?`)) return tell("Not saved.", "warn");
      const done = await json(
        "PUT",
        `${url}?cas=${held ? held.ModifyIndex : 0}${Number(sentFlags) ? `&flags=${sentFlags}` : ""}`,
        { body: sent },
      );
      if (!done) return say("Not saved: someone else has changed this key. Reload the page to see their value.", false);
      touched(area.value !== sent || flags.value !== sentFlags);
      say("Saved.", true);
      // The next save is based on what this one wrote, which the following read may only bring later.
      show((await json("GET", url, { signal }))[0]);
    } catch (error) {
      if (!signal.aborted) say(error.message, false);
    } finally {
      save.disabled = area.disabled;
    }
    return undefined;
  };
  const remove = async () => {
    if (!confirm(`Delete ${path}?`)) return undefined;
    try {
      offerUndo(`Deleted ${path}.`, (await erase(path, false)).back);
    } catch (error) {
      return say(error.message, false);
    }
    return goOn(signal, folderPage(path.slice(0, path.lastIndexOf("/") + 1)));
  };
  main.append(
    trail,
    el("h1", {}, path.split("/").at(-1)),
    note,
    el(
      "form",
      { class: "stack", onsubmit: store },
      el("div", { class: "stack tight" }, el("label", { for: "value" }, "Value"), field),
      hint,
      el("label", {}, "Flags", flags),
      lock,
      el(
        "div",
        { class: "actions" },
        save,
        el("button", { type: "button", class: "danger", onclick: remove }, "Delete"),
      ),
    ),
    command(`lictor kv get${namespaceFlag()} ${quoted(path)}`),
  );
  follow(url, signal, (found) => show(found ? found[0] : null), { into: note, what: "the value" });
}
