// Chooses what the map shows of a mesh, so that a thousand services stay a picture that one can read. Services of a
// namespace, or those whose names begin alike, are one box until it is opened. Pure: services and calls in, boxes and
// lines out.

import { RANK, edgeKey, merged, strokeOf } from "./pairs.js";
import { hasTraffic, rateOf } from "./stats.js";

const MAX_BOXES = 40,
  MAX_LINES = 60,
  MIN_BOXES = 12,
  STEP = 3,
  CROWDED = 24,
  MAX_UNGROUPED = 30,
  GROUP = "\n";
const URGENCY = { critical: 0, warning: 1, denied: 2, passing: 3, idle: 4 };

const byNamespace = (service) => (service.ns ? `${service.ns}/` : "");
const byStem = (service) => byNamespace(service) + service.name.split(/[-_.]/)[0];

/**
 * The box of each service that is in a group: first by namespace, and in one that is open or alone by the start of the
 * name.
 */
function groupsOf(services, opened, sought) {
  const boxOf = new Map();
  const group = (members, keyOf = null, ...finer) => {
    if (!keyOf) return;
    const groups = Map.groupBy(members, keyOf);
    for (const [key, some] of groups) {
      if (key && groups.size > 1 && some.length > 2 && opened !== key && !(key.endsWith("/") && opened.startsWith(key)))
        for (const one of some) boxOf.set(one.id, GROUP + key);
      else if (some.length > MAX_UNGROUPED / 2) group(some, ...finer);
    }
  };
  if (services.length > MAX_UNGROUPED)
    group(
      services.filter((one) => !sought.has(one.id)),
      byNamespace,
      byStem,
    );
  return boxOf;
}

/** Whether a service belongs to the group with this key. */
export const isIn = (service, key) => byNamespace(service) === key || byStem(service) === key;

/**
 * Yields scenes with fewer and fewer boxes, for a window that cannot show all legibly.
 * `services` maps IDs to `{ id, name, ns, level, figures }`, and `calls` are `{ from, to, verdict, figures }`. Where
 * not all have room, those with problems come first, then those with traffic, then those of the scene `before`, so that
 * the picture stays still. The `matches` of a search or a focus, and the services with traffic, have boxes of their
 * own, if they are few.
 */
export function* scenesOf(services, calls, { opened, matches, before }) {
  const busy = new Set(calls.filter((call) => hasTraffic(call.figures)).flatMap((call) => [call.from, call.to]));
  const sought = matches.size <= MAX_UNGROUPED ? matches : new Set();
  const shown = [...new Set(calls.flatMap((call) => [call.from, call.to]))].map((id) => services.get(id));
  const groups = groupsOf(shown, opened, busy.size <= MAX_UNGROUPED ? new Set([...sought, ...busy]) : sought),
    boxOf = (id) => groups.get(id) || id;
  const lines = [
    ...Map.groupBy(
      calls.filter((call) => boxOf(call.from) !== boxOf(call.to)),
      (call) => edgeKey(boxOf(call.from), boxOf(call.to)),
    ),
  ].map(([id, some]) => {
    const figures = merged(some.map((call) => call.figures).filter(Boolean)),
      verdict = some.every((call) => call.verdict === some[0].verdict) ? some[0].verdict : "";
    return { id, from: boxOf(some[0].from), to: boxOf(some[0].to), figures, verdict, ...strokeOf(figures, verdict) };
  });
  const weight = new Map(),
    known = new Set([...(before?.boxes || []), ...(before?.lines || [])].map((one) => one.id));
  for (const line of lines)
    for (const id of [line.from, line.to]) weight.set(id, (weight.get(id) || 0) + 1 + rateOf(line.figures));
  const boxes = [...Map.groupBy(shown, (one) => boxOf(one.id))].map(([id, members]) => {
    members.sort((a, b) => RANK[a.level] - RANK[b.level]);
    return { id, members, level: members[0].level, group: groups.has(members[0].id) ? id.slice(1) : "" };
  });
  const first = (test) => (a, b) => Number(test(b)) - Number(test(a)),
    byKnown = first((one) => known.has(one.id)),
    isChosen = (box) => sought.has(box.id) || (Boolean(opened) && isIn(box.members[0], opened)),
    isBusy = (box) => box.members.some((one) => busy.has(one.id)),
    urgency = (box) => Math.min(RANK[box.level], RANK.passing);
  boxes.sort(
    (a, b) =>
      first(isChosen)(a, b) ||
      urgency(a) - urgency(b) ||
      first(isBusy)(a, b) ||
      byKnown(a, b) ||
      (weight.get(b.id) || 0) - (weight.get(a.id) || 0),
  );
  lines.sort((a, b) => URGENCY[a.kind] - URGENCY[b.kind] || byKnown(a, b) || rateOf(b.figures) - rateOf(a.figures));
  // If not all with traffic can be drawn anyway, the quietest of them make room too.
  const keepsBusy = boxes.filter(isBusy).length <= MAX_BOXES,
    needed = boxes.filter((box) => isChosen(box) || (keepsBusy && isBusy(box)) || urgency(box) < RANK.passing).length,
    least = shown.length > MAX_UNGROUPED ? Math.min(MAX_BOXES, Math.max(MIN_BOXES, needed)) : boxes.length;
  for (let most = Math.min(MAX_BOXES, boxes.length); most > least; most -= STEP) yield sceneOf(boxes, lines, most);
  yield sceneOf(boxes, lines, least);
}

/** The first `most` of the boxes, and the first of the lines between them. */
function sceneOf(boxes, lines, most) {
  const kept = new Set(boxes.slice(0, most).map((box) => box.id)),
    joined = new Set(),
    byId = (a, b) => (a.id < b.id ? -1 : 1);
  const possible = lines.filter((line) => kept.has(line.from) && kept.has(line.to));
  // Every box keeps its most important line. Where boxes are left out, so are the other idle lines.
  const needed = new Set(possible.filter((line) => joined.size < joined.add(line.from).add(line.to).size)),
    others = possible.filter((line) => most >= boxes.length || line.kind !== "idle");
  const drawn = [...new Set([...needed, ...others])].slice(0, MAX_LINES);
  return {
    boxes: boxes.slice(0, most).sort(byId),
    lines: drawn
      .map((line) => (drawn.length > CROWDED ? { ...line, width: 1.25 + (line.width - 1.25) / 2 } : line))
      .sort(byId),
    allBoxes: boxes.length,
    allLines: lines.length,
  };
}
