// A field with several names in it: each is a chip that can be taken out, new ones are added with Enter.

import { el } from "./dom.js";

let lists = 0;

/**
 * The field; `read()` gives the names, what was typed and not yet added among them.
 * @param {string} label @param {string[]} values @param {{suggestions?: Promise<string[]> | string[], placeholder?:
 * string}} [more]
 */
export function chips(label, values, { suggestions = [], placeholder = "Add…" } = {}) {
  lists += 1;
  const held = new Set(values),
    id = `names-${lists}`,
    names = el("datalist", { id }),
    row = el("ul", { class: "chips" });
  const input = el("input", { "aria-label": `Add to ${label}`, placeholder, list: id });
  const changed = () => box.dispatchEvent(new Event("input", { bubbles: true }));
  const draw = () =>
    row.replaceChildren(
      ...[...held].map((name) =>
        el(
          "li",
          { class: "tag" },
          name,
          el(
            "button",
            {
              type: "button",
              class: "quiet",
              "aria-label": `Remove ${name} from ${label}`,
              onclick: () => {
                held.delete(name);
                draw();
                changed();
              },
            },
            "✕",
          ),
        ),
      ),
    );
  const take = () => {
    const name = input.value.trim();
    if (!name) return;
    held.add(name);
    input.value = "";
    draw();
  };
  input.addEventListener("keydown", (event) => {
    if (event.key === "Enter") {
      event.preventDefault();
      take();
    }
  });
  // A name that is chosen from the list comes whole, one that is typed letter by letter.
  input.addEventListener("input", (event) => {
    if (
      !(event.inputType || "").startsWith("insertText") &&
      [...names.children].some((one) => one.value === input.value)
    )
      take();
  });
  Promise.resolve(suggestions).then(
    (found) => names.replaceChildren(...found.slice(0, 2000).map((name) => el("option", { value: name }))),
    () => {},
  );
  draw();
  const box = el("fieldset", {}, el("legend", { class: "soft" }, label), row, input, names);
  box.read = () => {
    take();
    return [...held];
  };
  return box;
}
