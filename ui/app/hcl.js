// Configuration entries as HCL, as they stand in files for `lictor config write`.

const INDENT = "  ";
const name = (key) => (/^[A-Za-z_][\w-]*$/.test(key) ? key : text(key));
// Between ${ and } files have quotes and backslashes as they are; no text of an entry is meant to be that.
const text = (value) => JSON.stringify(value).replaceAll("${", "\\u0024{");

function shown(value, indent) {
  if (value === null || value === undefined) return '""';
  if (typeof value === "string") return text(value);
  if (typeof value !== "object") return String(value);
  const inner = indent + INDENT;
  if (Array.isArray(value)) {
    if (!value.some((one) => typeof one === "object")) return `[${value.map((one) => shown(one, inner)).join(", ")}]`;
    return `[\n${value.map((one) => `${inner}${shown(one, inner)}`).join(",\n")}\n${indent}]`;
  }
  const lines = members(value, inner);
  return lines.length ? `{\n${lines.join("\n")}\n${indent}}` : "{}";
}

const members = (object, indent) =>
  Object.entries(object)
    .filter(([, value]) => value !== null && value !== undefined)
    .map(([key, value]) => `${indent}${name(key)} = ${shown(value, indent)}`);

/** An object as the body of a file. */
export const hcl = (object) => `${members(object, "").join("\n")}\n`;
