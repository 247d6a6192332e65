// Several keys at once: written in as few steps as the servers allow, exported to a file and read from one, as `lictor
// kv export` and `import` do it.

import { call, json, put } from "./api.js";
import { el } from "./dom.js";
import { encPath } from "./place.js";

const BATCH_SIZE = 60,
  MAX_BYTES = 300_000;

/** All below a prefix, with values. */
export const below = async (prefix) => {
  try {
    return await json("GET", `/v1/kv/${encPath(prefix)}?recurse`);
  } catch (error) {
    if (error.status === 404) return [];
    throw error;
  }
};

/** Those of some rows' keys that are there already, with their values; no other key is read. */
export async function present(rows) {
  const found = [];
  for (let at = 0; at < rows.length; at += BATCH_SIZE) {
    const { Results: results } = await put(
      "/v1/txn",
      rows.slice(at, at + BATCH_SIZE).map(({ Key }) => ({ KV: { Verb: "get-or-empty", Key } })),
    );
    found.push(...(results || []).map((one) => one.KV).filter((row) => row.CreateIndex));
  }
  return found;
}

/**
 * Writes rows of `{ Key, Value, Flags }`, their values in base64; with `onlyNew` no key that is there again meanwhile.
 */
export async function writeAll(rows, onlyNew = false) {
  let batch = [],
    bytes = 0;
  const send = async () => {
    if (batch.length) await put("/v1/txn", batch);
    batch = [];
    bytes = 0;
  };
  for (const { Key, Value, Flags } of rows) {
    const size = (Value || "").length + Key.length;
    if (batch.length === BATCH_SIZE || bytes + size > MAX_BYTES) await send();
    batch.push({
      KV: {
        Verb: onlyNew ? "cas" : "set",
        Key,
        Value: Value || "",
        Flags: Flags || 0,
        ...(onlyNew ? { Index: 0 } : {}),
      },
    });
    bytes += size;
  }
  await send();
}

/** Deletes a key, or with `recurse` all below a prefix, and returns what puts it back. */
export async function erase(key, recurse) {
  const rows = recurse ? await below(key) : await json("GET", `/v1/kv/${encPath(key)}`);
  await call("DELETE", `/v1/kv/${encPath(key)}${recurse ? "?recurse" : ""}`);
  return { count: rows.length, back: () => writeAll(rows, true) };
}

/** Gives the reader a file with all keys below a prefix. */
export async function exportAll(prefix) {
  const rows = (await below(prefix)).map(({ Key, Flags, Value, Namespace, Partition }) => ({
    key: Key,
    flags: Flags,
    value: Value || "",
    namespace: Namespace,
    partition: Partition,
  }));
  const url = URL.createObjectURL(new Blob([JSON.stringify(rows, null, 2)], { type: "application/json" }));
  el("a", { href: url, download: `${prefix.replace(/\/$/, "").replaceAll("/", "-") || "keys"}.json` }).click();
  setTimeout(() => URL.revokeObjectURL(url), 60_000);
  return rows.length;
}

/** The rows of an exported file, each with the `Origin` that it was exported from. Raises Error where it is none. */
export async function readFile(file) {
  let rows;
  try {
    rows = JSON.parse(await file.text());
  } catch (error) {
    throw new Error(`${file.name} is not JSON: ${error.message}`);
  }
  const at = Array.isArray(rows)
    ? rows.findIndex((row) => typeof row?.key !== "string" || typeof (row.value ?? "") !== "string")
    : 0;
  if (at >= 0)
    throw new Error(
      `${file.name} is not an exported file: ${Array.isArray(rows) ? `entry ${at + 1} has no key or value` : "it is not a list"}`,
    );
  if (new Set(rows.map((row) => row.namespace || "")).size > 1)
    throw new Error(`${file.name} has keys of several namespaces: import it with lictor kv import.`);
  return rows.map(({ key, flags, value, namespace }) => ({ Key: key, Flags: flags, Value: value, Origin: namespace }));
}
