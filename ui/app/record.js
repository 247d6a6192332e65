// The editor of one record of access control: fields in a form, written as a whole, with the server's words when it
// refuses.

import { call, json, put } from "./api.js";
import { el, loading, notice } from "./dom.js";
import { edited, enc, goOn } from "./place.js";
import { needs } from "./rights.js";

/**
 * Shows a record and saves what `read()` makes of the fields that `fields(record)` gives.
 * `path` is that of one record without its ID; a new one is `PUT` there, too.
 * @param {HTMLElement} main
 * @param {{id: string, path: string, title: (record: any) => string, home: string, fields: (record: any, say: Function)
 * => {nodes: any[], read: () => any},
 *          key?: string, what: string, actions?: (record: any, say: Function) => any[], beside?: (record: any) => any,
 * fixed?: (record: any) => boolean}} about
 * @param {AbortSignal} signal
 */
export async function record(
  main,
  { id, path, title, home, fields, key = "ID", what, actions = () => [], beside = () => null, fixed = () => false },
  signal,
) {
  const [note, say] = notice(),
    heading = el("h1", {}, id || `New ${what}`),
    body = el("div"),
    own = `${path}/${enc(id)}`;
  main.append(heading, note, body);
  let held = {};
  if (id) {
    const loaded = loading(body, `this ${what}`);
    try {
      held = await json("GET", own, { signal });
    } catch (error) {
      loaded();
      return say(error.status === 403 ? `Your token may not see this: ${error.message}` : error.message, "bad");
    }
    loaded();
    heading.replaceChildren(title(held));
  }
  const { nodes, read } = fields(held, say);
  const save = el("button", { class: "main" }, "Save"),
    erase = el("button", { type: "button", class: "danger" }, "Delete");
  const store = async (event) => {
    event.preventDefault();
    save.disabled = true;
    try {
      const wanted = { ...held, ...read() };
      const made = await put(id ? own : path, wanted);
      edited(signal, false);
      if (id) {
        held = made;
        heading.replaceChildren(title(held));
        say("Saved.", "good");
      } else goOn(signal, `${home}/${made[key]}`);
    } catch (error) {
      say(error.message, "bad");
    } finally {
      save.disabled = false;
    }
  };
  erase.addEventListener("click", async () => {
    if (!confirm(`Delete the ${what} ${title(held)}?`)) return;
    try {
      await call("DELETE", own);
    } catch (error) {
      return say(error.message, "bad");
    }
    goOn(signal, home);
  });
  const bar = el(
    "div",
    { class: "actions" },
    fixed(held) ? null : save,
    id && !fixed(held) ? erase : null,
    id ? actions(held, say) : null,
  );
  body.append(
    el("form", { class: "stack", onsubmit: store, oninput: () => edited(signal) }, nodes, bar),
    id ? beside(held) || "" : "",
  );
  needs(save, "acl", "write");
  needs(erase, "acl", "write");
  return undefined;
}

/** A field with its label. */
export const field = (label, control) => el("label", {}, label, control);
