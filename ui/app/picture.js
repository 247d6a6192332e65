// Draws a scene of the map: boxes are buttons, lines are SVG. What is pointed at stands out with its lines.

import { shape } from "./charts.js";
import { count, el, plain, redrawn } from "./dom.js";
import { layers } from "./layers.js";
import { labelOf, levelSign, merged } from "./pairs.js";
import {
  brief,
  callsOf,
  errorText,
  percent,
  rateOf,
  rateText,
  severity,
  shareOf,
  silentNote,
  summary,
} from "./stats.js";
import { LEGIBLE, viewport } from "./viewport.js";

const HEAD = 8,
  MAX_DOTS = 42,
  MAX_LABELS = 40;
const VERDICTS = { allowed: "allowed", denied: "denied", partly: "HTTP rules" };
const ruler = document.createElement("canvas").getContext("2d");

function measure(text, font) {
  ruler.font = `${font} system-ui, -apple-system, "Segoe UI", Roboto, sans-serif`;
  return ruler.measureText(text).width;
}

function put(element, x, y, width, height) {
  Object.assign(element.style, { left: `${x}px`, top: `${y}px`, width: `${width}px`, height: `${height}px` });
  return element;
}

const titleOf = (box) => (box.group ? box.group.replace(/[^/]$/, "$&…").replace(/\/$/, "") : labelOf(box.id));

/** The lines of text below a box's name. */
function facts({ group, members }) {
  const figures = merged(members.map((one) => one.figures).filter(Boolean)),
    [service] = members;
  const traffic = callsOf(figures)
    ? el("span", {}, severity(figures) === "passing" ? rateText(figures) : errorText(figures))
    : null;
  if (!group)
    return [service.health ? el("span", {}, service.health) : null, traffic, silentNote(service.figures)].filter(
      Boolean,
    );
  const troubled = members.filter((one) => one.trouble).length;
  return [
    el("span", {}, troubled ? `${troubled} of ${members.length} with problems` : count(members.length, "service")),
    traffic,
    silentNote({ Missing: members.flatMap((one) => one.figures?.Missing || []) }),
    el(
      "span",
      { class: "dots" },
      members.slice(0, MAX_DOTS).map((one) => el("i", { class: one.level })),
    ),
  ].filter(Boolean);
}

/** The path of a route, its arrowhead, points along it, and places on it for a label, the best first. */
function course(points, width) {
  const isLoop = points[0][0] === points.at(-1)[0],
    [tipX, tipY] = points.at(-1),
    way = tipX > points[0][0] ? 1 : -1,
    spots = [],
    samples = [];
  let path = `M${points[0]}`;
  for (let at = 1; at < points.length; at += 1) {
    const [x, y] = points[at - 1],
      toY = points[at][1],
      toX = points[at][0] - (at === points.length - 1 ? way * HEAD : 0);
    const bend = isLoop ? x + Math.min(70, 26 + Math.abs(toY - y) / 8) : (x + toX) / 2;
    path += at % 2 ? `C${bend},${y} ${bend},${toY} ${toX},${toY}` : `H${toX}`;
    const along = (t) => [
      (1 - t) ** 3 * x + 3 * t * (1 - t) * bend + t ** 3 * toX,
      y + (toY - y) * t * t * (3 - 2 * t),
    ];
    samples.push(...Array.from({ length: 21 }, (_, step) => along(step / 20)));
    if (at % 2) spots.push(...[0.5, 0.38, 0.62, 0.26, 0.74, 0.16, 0.84].map(along));
    else spots.unshift(along(0.5));
  }
  const half = 3.5 + width / 4;
  return { path, spots, samples, head: `M${tipX},${tipY}l${-way * (HEAD + 1)},${-half}v${2 * half}z` };
}

function labelText({ figures, kind }, isRoomy) {
  if (!callsOf(figures)) return kind === "denied" ? "denied" : "";
  const rate = `${brief(rateOf(figures))}/s`,
    share = percent(shareOf(figures));
  if (kind === "denied") return isRoomy ? `${rate} denied` : "denied";
  if (kind !== "passing") return isRoomy ? `${rate} · ${share} errors` : share;
  return isRoomy && figures.Denied ? `${rate} · ${percent(shareOf(figures, "Denied"))} denied` : rate;
}

/**
 * Labels for the lines, problems first. One that would cover a box, a label or, without need, another line is left to
 * the tooltip.
 */
function labels(lines, courses, layout) {
  const taken = [...layout.cells.values()].map((cell) => [
      cell.x + cell.width / 2,
      cell.y,
      cell.width + 8,
      cell.height,
    ]),
    found = new Map();
  for (const line of lines.toSorted((a, b) => Number(a.kind === "passing") - Number(b.kind === "passing"))) {
    const text = labelText(line, layout.gap >= 160),
      width = measure(text, "600 11px") + 10;
    if (!text || (lines.length > MAX_LABELS && line.kind === "passing")) continue;
    const free = courses
      .get(line)
      .spots.filter(([x, y]) =>
        taken.every(
          (other) => 2 * Math.abs(x - other[0]) >= width + other[2] || 2 * Math.abs(y - other[1]) >= 18 + other[3],
        ),
      );
    const isClear = ([x, y]) =>
      lines.every(
        (other) =>
          other === line ||
          courses.get(other).samples.every((point) => 2 * Math.abs(x - point[0]) > width || Math.abs(y - point[1]) > 9),
      );
    const spot = free.find(isClear) || (line.kind !== "passing" && free[0]);
    if (!spot) continue;
    taken.push([...spot, width, 18]);
    found.set(
      line,
      shape(
        "g",
        { class: `label ${line.kind}`, transform: `translate(${spot})` },
        shape("rect", { x: -width / 2, y: -8, width, height: 16, rx: 8 }),
        shape("text", { y: 4 }, text),
      ),
    );
  }
  return found;
}

/** The map's picture. `choose(box)` is called for a box that is pressed. */
export function picture(choose, signal) {
  const view = viewport("Map. Arrow keys move it, or follow the lines from a service; plus and minus zoom", signal),
    tip = el("div", { class: "tip", hidden: true });
  view.frame.append(tip);
  /** The elements of each box and line. @type {Map<string, Element[]>} */
  let parts = new Map(),
    lines = [],
    cells = new Map(),
    pointed = "",
    isDrawing = false;

  const highlight = (id) => {
    pointed = id;
    const lit = new Set([
      id,
      ...lines
        .filter((line) => [line.id, line.from, line.to].includes(id))
        .flatMap((line) => [line.id, line.from, line.to]),
    ]);
    view.world.classList.toggle("pointing", parts.has(id));
    for (const [key, elements] of parts) for (const element of elements) element.classList.toggle("lit", lit.has(key));
  };
  const pointable = (element, id) => {
    element.addEventListener("pointerenter", (event) => {
      if (event.pointerType === "mouse") highlight(id);
    });
    element.addEventListener("pointerleave", () => {
      highlight("");
      tip.hidden = true;
    });
    return element;
  };
  const describe = (event, names, { figures, verdict }) => {
    const rect = view.frame.getBoundingClientRect();
    tip.replaceChildren(
      el("strong", {}, names.join(" → ")),
      el("div", {}, summary(figures)),
      verdict ? el("div", { class: "soft" }, `Intentions: ${VERDICTS[verdict]}`) : "",
    );
    tip.hidden = false;
    tip.style.left = `${Math.max(0, Math.min(event.clientX - rect.left + 12, rect.width - tip.offsetWidth - 4))}px`;
    tip.style.top = `${Math.min(event.clientY - rect.top + 16, rect.height - tip.offsetHeight - 4)}px`;
  };
  /** Arrow keys: right to whom a service calls, left to its callers, up and down in its column. */
  const walk = (event, id) => {
    const here = cells.get(id),
      column = [...cells.values()].filter((cell) => cell.column === here.column).sort((a, b) => a.y - b.y),
      at = column.indexOf(here);
    const next = {
      ArrowRight: lines.find((line) => line.from === id)?.to,
      ArrowLeft: lines.find((line) => line.to === id)?.from,
      ArrowDown: column[at + 1]?.id,
      ArrowUp: column[at - 1]?.id,
    };
    if (!Object.hasOwn(next, event.key) || event.altKey) return;
    event.preventDefault();
    /** @type {HTMLElement} */ (parts.get(next[event.key])?.[0])?.focus();
  };

  /** The layout of a scene, with a button in each cell, and the scale at which all of it fits into the window. */
  const arrange = (scene, focus) => {
    const hasLanes = new Set(scene.boxes.map((box) => box.members[0].ns).filter(Boolean)).size > 1;
    const boxes = scene.boxes.map((box) => {
      const { ns, name, reason } = box.members[0],
        lane = hasLanes && !box.group.endsWith("/") ? ns : "",
        rows = facts(box);
      const title = lane ? (box.group ? titleOf(box).slice(ns.length + 1) : name) : titleOf(box);
      const button = el(
        "button",
        {
          type: "button",
          class: `box ${box.level}${box.group ? " group" : ""}`,
          "data-key": box.id,
          "aria-pressed": box.group ? null : String(box.id === focus),
          title: plain([titleOf(box), !box.group && reason].filter(Boolean).join("\n")),
          onclick: () => choose(box),
          onkeydown: (event) => walk(event, box.id),
          onblur: () => {
            if (!isDrawing) highlight("");
          },
          onfocus: () => {
            if (!isDrawing && button.matches(":focus-visible")) {
              highlight(box.id);
              view.reveal(button);
            }
          },
        },
        el("strong", {}, levelSign(box.level), el("span", {}, title)),
        rows,
      );
      const width = box.group
        ? 168
        : Math.max(
            rows.some((row) => row.className === "silent") ? 132 : 120,
            Math.ceil(measure(title, "600 14px")) + 44,
          );
      return {
        id: box.id,
        lane,
        button: pointable(button, box.id),
        width: Math.min(240, width),
        height:
          34 + 16 * rows.length + (box.group ? 10 * Math.floor((Math.min(box.members.length, MAX_DOTS) - 1) / 14) : 0),
      };
    });
    // A picture that is scaled down for its height has more room in width.
    const room = view.frame.clientWidth - 60,
      { height } = layers(boxes, scene.lines, room),
      layout = layers(boxes, scene.lines, room / Math.max(LEGIBLE, Math.min(1, view.scaleFor(1, height))));
    return { scene, layout, scale: view.scaleFor(layout.width, layout.height) };
  };

  /** Draws the first of the `scenes` that is legible as a whole, or else the last, and returns it. */
  const draw = (scenes, focus) => {
    let arranged = null;
    for (const candidate of scenes) {
      arranged = arrange(candidate, focus);
      if (arranged.scale >= LEGIBLE) break;
    }
    const { scene, layout } = arranged,
      titles = new Map(scene.boxes.map((box) => [box.id, titleOf(box)]));
    ({ lines } = scene);
    ({ cells } = layout);
    parts = new Map(
      [...cells.values()]
        .sort((a, b) => a.column - b.column || a.y - b.y)
        .map((cell) => [cell.id, [put(cell.button, cell.x, cell.y - cell.height / 2, cell.width, cell.height)]]),
    );
    const buttons = [...parts.values()].flat(),
      courses = new Map(lines.map((line, at) => [line, course(layout.routes[at], line.width)])),
      texts = labels(lines, courses, layout);
    const strokes = lines
      .toSorted((a, b) => Number(a.kind === "critical") - Number(b.kind === "critical") || b.width - a.width)
      .map((line) => {
        const { path, head } = courses.get(line);
        const stroke = shape(
          "g",
          { "data-from": labelOf(line.from), "data-to": labelOf(line.to) },
          shape("path", { class: "reach", d: path }),
          shape("path", { class: "casing", d: path, "stroke-width": line.width + 3 }),
          shape("path", { class: `edge ${line.kind}`, d: path, "stroke-width": line.width }),
          shape("path", { class: `head ${line.kind}`, d: head }),
        );
        stroke.addEventListener("pointermove", (event) =>
          describe(event, [titles.get(line.from), titles.get(line.to)], line),
        );
        parts.set(line.id, [stroke, texts.get(line)].filter(Boolean));
        return pointable(stroke, line.id);
      });
    isDrawing = true;
    redrawn(view.world, () =>
      view.world.replaceChildren(
        ...layout.frames.map((frame) =>
          put(el("div", { class: "lane" }, frame.name), frame.x, frame.y, frame.width, frame.height),
        ),
        shape("svg", { width: layout.width, height: layout.height, "aria-hidden": "true" }, strokes, [
          ...texts.values(),
        ]),
        ...buttons,
      ),
    );
    isDrawing = false;
    tip.hidden = true;
    highlight(pointed);
    view.resize(layout.width, layout.height);
    return scene;
  };
  return {
    frame: view.frame,
    draw,
    reset() {
      pointed = "";
      view.reset();
    },
  };
}
