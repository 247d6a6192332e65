// The last act that can be taken back, offered below the page until it is used, closed or followed by another.

import { el, notice } from "./dom.js";
import { DEFAULT, place } from "./place.js";

const shown = el("div", { class: "undo", role: "status" });
document.querySelector(".page").append(shown);

/** Offers to take back what `text` says was done; `back` does it. */
export function offerUndo(text, back) {
  const [note, say] = notice(),
    where = place.dc,
    ns = place.ns;
  const button = el(
    "button",
    {
      type: "button",
      onclick: async () => {
        if (place.dc !== where) return say(`Switch to the datacenter ${where} first.`, "bad");
        if ((place.ns || DEFAULT) !== (ns || DEFAULT))
          return say(`Switch to the namespace ${ns || DEFAULT} first.`, "bad");
        button.disabled = true;
        try {
          await back();
          shown.replaceChildren();
        } catch (error) {
          say(error.message, "bad");
          button.disabled = false;
        }
        return undefined;
      },
    },
    "Undo",
  );
  shown.replaceChildren(
    el(
      "div",
      { class: "note hint" },
      text,
      button,
      el(
        "button",
        { type: "button", class: "quiet", "aria-label": "Close", onclick: () => shown.replaceChildren() },
        "✕",
      ),
      note,
    ),
  );
}
