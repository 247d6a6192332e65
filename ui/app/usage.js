// What the observed calls say of intentions: how many each has matched, and which no call has used.

import { count, el } from "./dom.js";
import { readPairs } from "./pairs.js";
import { DEFAULT } from "./place.js";
import { duration } from "./problems.js";
import { read } from "./stats.js";

const FIELDS = ["Requests", "Connections", "Denied", "Audited"];

/** Both ends are a name and its namespace. */
const keyOf = (source, destination, peer, group) =>
  JSON.stringify([
    source[0],
    source[1] || DEFAULT,
    destination[0].toLowerCase(),
    destination[1] || DEFAULT,
    peer || "",
    group || "",
  ]);
const identify = (one) =>
  keyOf(
    [one.SourceName, one.SourceNS],
    [one.DestinationName, one.DestinationNS],
    one.SourcePeer,
    one.SourceSamenessGroup,
  );
/** What an intention may name a service by, the most specific first. */
const covering = (name, ns) => [
  [name, ns],
  ["*", ns],
  ["*", "*"],
];

export const callsText = (calls) => [
  [calls.Requests && count(calls.Requests, "request"), calls.Connections && count(calls.Connections, "connection")]
    .filter(Boolean)
    .join(", ") || "open connections",
  calls.Denied ? el("span", { class: "denials" }, ` · ${calls.Denied.toLocaleString()} denied`) : null,
];

/** The calls of the last day, the services with silent proxies, and the unused intentions if the token may read all. */
export async function readUsage(signal) {
  const [{ pairs, seconds, caveat }, services, unused] = await Promise.all([
    readPairs("24h", "&by=pair", signal),
    read("services?since=1m", signal),
    read("unused-intentions?since=24h", signal).catch((error) => (error.status === 403 ? [] : Promise.reject(error))),
  ]);
  return {
    pairs: pairs.filter((pair) => !pair.DestinationPeer && !pair.DestinationDatacenter),
    silent: (services || []).filter((one) => one.Missing?.length),
    unused: new Set(unused.map(identify)),
    period: duration(seconds),
    caveat: `Calls are those of the last day. ${caveat}`,
  };
}

/**
 * The intentions, each with the `calls` that it matches; unknown for a sameness group. A call counts for the most
 * specific one that is enforced, and for one in audit mode that precedes it.
 */
export function withUsage(found, usage) {
  const silent = new Set(usage.silent.map((one) => `${one.Namespace || DEFAULT}/${one.Service}`));
  const rows = found.map((one) => ({
    ...one,
    calls: one.SourceSamenessGroup ? null : Object.fromEntries(FIELDS.map((field) => [field, 0])),
    unusedFor: usage.unused.has(identify(one)) && usage.period,
    isUnobserved: silent.has(`${one.DestinationNS || DEFAULT}/${one.DestinationName}`),
  }));
  const byKey = new Map(rows.map((one) => [identify(one), one]));
  for (const pair of usage.pairs) {
    const matching = covering(pair.Destination, pair.DestinationNamespace)
      .flatMap((to) =>
        covering(pair.Source, pair.SourceNamespace).map((from) => byKey.get(keyOf(from, to, pair.SourcePeer))),
      )
      .filter(Boolean);
    for (const one of [matching.find((item) => !item.Audit), matching[0]?.Audit && matching[0]].filter(Boolean)) {
      one.isUsed = true;
      for (const field of FIELDS) one.calls[field] += pair[field];
    }
  }
  return rows;
}
