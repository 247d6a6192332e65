// Highlights JSON, YAML and HCL: a coloured copy of the text lies behind a transparent field.

import { el } from "./dom.js";

const MAX_HIGHLIGHTED = 30_000;
const STRING = String.raw`"(?:[^"\\\n]|\\.)*"?`,
  LITERAL = String.raw`(?<![\w.-])(?:-?\d+(?:\.\d+)?(?:[eE][+-]?\d+)?|true|false|null)(?![\w.-])`;
const grammar = (comment, key, string) =>
  new RegExp(`(?<comment>${comment})|(?<key>${key})|(?<string>${string})|(?<literal>${LITERAL})`, "gm");
const GRAMMARS = {
  json: grammar("(?!)", String.raw`"(?:[^"\\\n]|\\.)*"(?= *:)`, STRING),
  yaml: grammar(
    String.raw`(?<!\S)#.*`,
    String.raw`(?<!\S)[\w./-]+(?=:(?:\s|$))`,
    String.raw`(?<!\w)(?:${STRING}|'[^'\n]*'?)`,
  ),
  hcl: grammar(
    String.raw`(?:#|//).*|/\*[^]*?(?:\*/|(?![^]))`,
    String.raw`(?<![\w-])[A-Za-z_][\w-]*(?= *[={"])`,
    STRING,
  ),
};

function highlight(text, language) {
  const parts = [];
  let end = 0;
  for (const match of text.matchAll(GRAMMARS[language])) {
    const span = el("span", { class: Object.keys(match.groups).find((name) => match.groups[name]) });
    span.textContent = match[0];
    parts.push(text.slice(end, match.index), span);
    end = match.index + match[0].length;
  }
  return [...parts, `${text.slice(end)}\n`];
}

/**
 * Returns a box around a textarea, and a function to call after setting its value. `languageOf(text)` may return "".
 */
export function editor(area, languageOf) {
  const copy = el("div", { class: "copy", "aria-hidden": "true" }),
    box = el("div", { class: "editor" }, copy, area);
  const align = () => copy.scrollTo(area.scrollLeft, area.scrollTop);
  const paint = () => {
    const language = area.value.length <= MAX_HIGHLIGHTED && !area.disabled ? languageOf(area.value) : "";
    box.classList.toggle("highlighted", Boolean(language));
    copy.replaceChildren(...(language ? highlight(area.value, language) : []));
    align();
  };
  area.addEventListener("input", paint);
  area.addEventListener("scroll", align);
  return [box, paint];
}
