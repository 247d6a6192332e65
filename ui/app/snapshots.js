// The cluster's whole state as a file: saved, looked into, and put back.

import { headers } from "./credentials.js";
import { inspect } from "./archive.js";
import { command, count, el, notice, pairs } from "./dom.js";
import { inDatacenter, place } from "./place.js";
import { needs } from "./rights.js";

const size = (bytes) => (bytes < 1e6 ? `${(bytes / 1e3).toFixed(1)} kB` : `${(bytes / 1e6).toFixed(1)} MB`);

async function save(say, signal) {
  const response = await fetch(inDatacenter("/v1/snapshot"), { headers: headers(), signal });
  if (!response.ok) return say(await response.text(), "bad");
  const pieces = [],
    reader = response.body.getReader();
  let bytes = 0;
  for (let piece = await reader.read(); !piece.done; piece = await reader.read()) {
    pieces.push(piece.value);
    bytes += piece.value.length;
    say(`Saving: ${size(bytes)}`);
  }
  const url = URL.createObjectURL(new Blob(pieces, { type: "application/gzip" })),
    name = `${place.dc || place.own}-${new Date().toISOString().slice(0, 19).replaceAll(":", "")}.snap`;
  el("a", { href: url, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(url), 60_000);
  return say(`Saved ${size(bytes)} as ${name}. It contains all tokens and keys, so store it securely.`, "good");
}

/** Sends the file; only this old way of asking tells how much has gone. */
function restore(file, bar, signal) {
  return new Promise((done, failed) => {
    const request = new XMLHttpRequest();
    request.open("PUT", inDatacenter("/v1/snapshot"));
    for (const [name, value] of Object.entries(headers())) request.setRequestHeader(name, value);
    request.upload.addEventListener("progress", (event) => {
      bar.value = event.loaded / event.total;
    });
    request.addEventListener("load", () =>
      request.status === 200 ? done(undefined) : failed(new Error(request.responseText)),
    );
    request.addEventListener("error", () =>
      failed(new Error("The connection was interrupted. Check the state of the cluster before you try again.")),
    );
    signal.addEventListener("abort", () => request.abort());
    request.send(file);
  });
}

export function snapshots(main, parts, signal) {
  const [note, say] = notice(),
    about = el("div"),
    chosen = el("input", { type: "file", accept: ".snap,.tgz,.gz", "aria-label": "Snapshot file" });
  const back = el("button", { type: "button", class: "danger", disabled: true }, "Restore…"),
    make = el(
      "button",
      {
        type: "button",
        class: "main",
        onclick: async () => {
          make.disabled = true;
          await save(say, signal).catch((error) => signal.aborted || say(error.message, "bad"));
          make.disabled = false;
        },
      },
      "Save snapshot",
    );
  chosen.addEventListener("change", async () => {
    const [file] = chosen.files;
    back.disabled = true;
    about.replaceChildren();
    if (!file) return;
    try {
      const { meta, records } = await inspect(file);
      about.replaceChildren(
        pairs({ Index: String(meta.Index), Term: String(meta.Term), Size: size(file.size) }),
        el(
          "ul",
          { class: "rows" },
          records.map(([kind, number]) =>
            el(
              "li",
              {},
              el("span", { class: "name" }, kind),
              el("span", { class: "number soft" }, count(number, "record")),
            ),
          ),
        ),
      );
      back.disabled = false;
      needs(back, "acl", "write");
    } catch (error) {
      about.replaceChildren(el("p", { class: "note bad" }, error.message));
    }
  });
  back.addEventListener("click", async () => {
    const [file] = chosen.files,
      bar = el("progress", { "aria-label": "Sent", max: 1, value: 0 });
    if (
      !confirm(`Replace the whole state of ${place.dc || place.own} with ${file.name}? All later changes will be lost.`)
    )
      return;
    back.disabled = true;
    say("Restoring: ", "", bar);
    try {
      await restore(file, bar, signal);
      say("Restored.", "good");
    } catch (error) {
      say(error.message, "bad");
    }
    back.disabled = false;
  });
  needs(make, "acl", "write");
  main.append(
    el("h1", {}, "Snapshots"),
    el(
      "p",
      { class: "lead" },
      "A snapshot contains the whole state of the cluster: catalog, keys, configuration, access control and the certificate authority.",
    ),
    note,
    el("div", { class: "actions" }, make),
    el("h2", {}, "Inspect a snapshot"),
    el("div", { class: "actions" }, chosen, back),
    about,
    el("h2", {}, "On the command line"),
    command("lictor snapshot save backup.snap"),
    command("lictor snapshot inspect backup.snap"),
    command("lictor snapshot restore backup.snap"),
  );
}
