// Keys as folders: searched, exported and imported, deleted with a way back. `key.js` edits one.

import { count, el, link, notice } from "./dom.js";
import { folderPage, key, keyPage } from "./key.js";
import { below, erase, exportAll, present, readFile, writeAll } from "./keyfiles.js";
import { listing } from "./listing.js";
import { DEFAULT, encPath, go, place } from "./place.js";
import { offerUndo } from "./undo.js";

export function keys(main, parts, signal) {
  if (parts.length > 1 && parts.at(-1) === "edit") parts = parts.slice(0, -1);
  const path = parts.join("/");
  const trail = el("p", { class: "trail" }, link("kv", "Key/Value"));
  for (const [n, part] of parts.slice(0, -1).entries())
    trail.append(" / ", link(folderPage(`${parts.slice(0, n + 1).join("/")}/`), part));
  trail.append(" /");
  if (!path || path.endsWith("/")) return folder(main, path, path && trail, signal);
  return key(main, path, trail, signal);
}

/** Export, import and deletion of all that is below a prefix. */
function wholeFolder(prefix, say) {
  const guarded = (act) => async () => {
    try {
      await act();
    } catch (error) {
      say(error.message, "bad");
    }
  };
  const file = el("input", { type: "file", accept: ".json", hidden: true, "aria-label": "File to import" });
  file.addEventListener(
    "change",
    guarded(async () => {
      const rows = await readFile(file.files[0]),
        there = new Map((await present(rows)).map((row) => [row.Key, row.Value || ""]));
      const changed = rows.filter((row) => there.has(row.Key) && there.get(row.Key) !== row.Value).length;
      file.value = "";
      const origin = rows[0]?.Origin,
        here = place.ns || DEFAULT,
        moved = origin && origin !== here ? ` of the namespace ${origin} to ${here}` : "";
      if (
        !confirm(
          `Write ${count(rows.length, "key")}${moved}? ${changed ? `This overwrites the values of ${count(changed, "existing key")}.` : "No existing value changes."}`,
        )
      )
        return;
      await writeAll(rows);
      say(`Imported ${count(rows.length, "key")}.`, "good");
    }),
  );
  return el(
    "div",
    { class: "actions" },
    file,
    el(
      "button",
      {
        type: "button",
        onclick: guarded(async () => say(`Exported ${count(await exportAll(prefix), "key")}.`, "good")),
      },
      "Export",
    ),
    el("button", { type: "button", onclick: () => file.click() }, "Import…"),
    prefix
      ? el(
          "button",
          {
            type: "button",
            class: "danger",
            onclick: guarded(async () => {
              const many = (await below(prefix)).length;
              if (!confirm(`Delete ${prefix} with ${count(many, "key")}?`)) return;
              const gone = await erase(prefix, true);
              offerUndo(`Deleted ${prefix} with ${count(gone.count, "key")}.`, gone.back);
              go(folderPage(prefix.replace(/[^/]*\/$/, "")));
            }),
          },
          "Delete folder",
        )
      : null,
  );
}

function folder(main, prefix, trail, signal) {
  const name = el("input", { required: true, placeholder: "name, or folder/name", "aria-label": "New key" }),
    [note, say] = notice();
  const form = el(
    "form",
    {
      class: "filters",
      onsubmit: (event) => {
        event.preventDefault();
        go(keyPage(prefix + name.value.trim()));
      },
    },
    name,
    el("button", { class: "main" }, "New key"),
  );
  main.append(
    trail || "",
    el("h1", {}, prefix ? prefix.split("/").at(-2) || prefix : "Key/Value"),
    note,
    form,
    listing({
      path: `/v1/kv/${encPath(prefix)}?keys&separator=/`,
      signal,
      reads: [["key", prefix]],
      noun: "key or folder",
      nouns: "keys and folders",
      placeholder: "Search this folder",
      controls: [wholeFolder(prefix, say)],
      from: (rows) => (rows || []).filter((one) => one !== prefix),
      nothing: "No keys here yet.",
      told: (one) => [one.slice(prefix.length)],
      row: (one) =>
        el(
          "li",
          {},
          el("span", { class: one.endsWith("/") ? "icon folder" : "icon", "aria-hidden": "true" }),
          el("span", { class: "name" }, link(keyPage(one), one.slice(prefix.length))),
        ),
    }),
  );
}
