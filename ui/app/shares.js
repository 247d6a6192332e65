// Moves the shares of a service's splitter: sliders, what would change, and a write that overwrites nobody else's.

import { json } from "./api.js";
import { el, notice } from "./dom.js";
import { enc, qualified } from "./place.js";

const nameOf = (split, service) =>
  [qualified(split.Service || service, split.Namespace), split.ServiceSubset].filter(Boolean).join(" · ");
const rounded = (value) => Math.round(value * 100) / 100;

/** Sets one share and lets the others share the rest as they did before. */
export function moved(weights, at, value) {
  const rest = weights.reduce((sum, weight, n) => (n === at ? sum : sum + weight), 0),
    left = 100 - value;
  const found = weights.map((weight, n) =>
    n === at ? value : rounded(rest ? (weight * left) / rest : left / (weights.length - 1)),
  );
  // What rounding lost or won goes to the largest of the others.
  const largest = found.reduce((best, weight, n) => (n !== at && (best < 0 || weight > found[best]) ? n : best), -1);
  found[largest] = rounded(found[largest] + 100 - found.reduce((sum, weight) => sum + weight, 0));
  return found;
}

/** A button that opens the sliders. */
export function shareEditor(service) {
  const url = `/v1/config/service-splitter/${enc(service)}`;
  const box = el("div"),
    [note, say] = notice();
  const open = el(
    "button",
    {
      type: "button",
      onclick: async () => {
        say("");
        try {
          box.replaceChildren(sliders(await json("GET", url)));
          open.hidden = true;
        } catch (error) {
          say(error.message, "bad");
        }
      },
    },
    "Edit weights",
  );
  const close = () => {
    box.replaceChildren();
    open.hidden = false;
  };

  function sliders(entry) {
    const before = entry.Splits.map((split) => split.Weight || 0),
      names = entry.Splits.map((split) => nameOf(split, service));
    let now = before;
    const write = el("button", { class: "main", disabled: true }, "Save weights"),
      change = el("ul", { class: "soft", role: "status" });
    const inputs = names.map((name, at) =>
      el("input", {
        type: "range",
        min: "0",
        max: "100",
        step: "any",
        value: String(before[at]),
        oninput: (event) => {
          now = moved(now, at, Math.round(event.target.valueAsNumber));
          draw(at);
        },
      }),
    );
    const draw = (held) => {
      inputs.forEach((input, at) => {
        if (at !== held) input.value = now[at];
        input.setAttribute("aria-valuetext", `${now[at]}%`);
      });
      const lines = names.flatMap((name, at) =>
        now[at] === before[at] ? [] : [el("li", {}, `${name}: ${before[at]}% → ${now[at]}%`)],
      );
      change.replaceChildren(...lines);
      write.disabled = !lines.length;
    };
    const store = async (event) => {
      event.preventDefault();
      write.disabled = true;
      const splits = entry.Splits.map((split, at) => ({ ...split, Weight: now[at] }));
      try {
        const done = await json("PUT", `/v1/config?cas=${entry.ModifyIndex}`, {
          body: JSON.stringify({ ...entry, Hash: undefined, Splits: splits }),
        });
        say(
          done ? "Saved." : "Not saved: someone else has changed the splitter. Check their version first.",
          done ? "good" : "bad",
        );
        close();
      } catch (error) {
        say(error.message, "bad");
        write.disabled = false;
      }
    };
    if (names.length < 2) return el("p", { class: "soft" }, "This splitter has only one destination.");
    return el(
      "form",
      { class: "stack", onsubmit: store },
      names.map((name, at) => el("label", {}, `Weight of ${name}`, inputs[at])),
      change,
      el("div", { class: "actions" }, write, el("button", { type: "button", onclick: close }, "Cancel")),
    );
  }
  return el("div", { class: "shares-editor" }, note, open, box);
}
