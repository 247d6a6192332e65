// A graph over time: curves with gaps, marks for changes, and a cursor that pointer and arrow keys move.

import { shape, trace } from "./charts.js";
import { clock, el, plain } from "./dom.js";

const HEIGHT = 170,
  TOP = 14,
  BOTTOM = 22,
  RIGHT = 8,
  OUTLIER_SHARE = 0.03,
  OUTLIER_FACTOR = 4;
const TICKS = [10, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10_800, 21_600, 43_200].map(
  (seconds) => 1000 * seconds,
);
export const MARKS = { deployment: "▲", config: "◆" };

/** The highest value that the axis must reach, if it may cut off a few that are far above all others. */
function usualTop(curves) {
  const peaks = curves[0].values
      .map((_, at) => Math.max(...curves.map((curve) => curve.values[at])))
      .filter(Boolean)
      .sort((a, b) => b - a),
    usual = peaks[Math.ceil(peaks.length * OUTLIER_SHARE)];
  return peaks.find((peak) => peaks.length < 3 || peak <= OUTLIER_FACTOR * usual) ?? 0;
}

/** The values of the grid's lines: round, and reaching `top`. */
function grid(top) {
  const unit = 10 ** Math.floor(Math.log10(top / 4)),
    step = unit * [1, 2, 5, 10].find((factor) => 4 * factor * unit >= top);
  return Array.from({ length: Math.ceil(top / step - 1e-9) + 1 }, (_, at) => at * step);
}

/**
 * A figure with a `title`, whose values `format` puts into words and whose axis reaches at least `least`. It is filled
 * by `show({ start, step, curves: [{ name, kind, values }], marks: [{ time, kind, text }] })`, with times in
 * milliseconds. If it `cutsOutliers`, they end at the top, and the highest is named there.
 */
export function plot(title, format, least, cutsOutliers = false) {
  const canvas = el("div", {
    class: "canvas",
    tabIndex: 0,
    role: "group",
    "aria-label": `${title}; the arrow keys read the values`,
  });
  const keys = el("ul", { class: "keys" }),
    moment = el("span", { class: "soft" }),
    tip = el("div", { class: "tip", hidden: true }),
    cursor = shape("path", { class: "cursor" });
  const figure = el(
    "figure",
    { class: "plot card" },
    el("figcaption", {}, el("strong", {}, title), moment),
    canvas,
    keys,
  );
  let data = null,
    at = -1,
    left = 0,
    width = 0,
    length = 0;
  const xOf = (index) => left + (width * (index + 0.5)) / length,
    indexOf = (time) => (time - data.start) / data.step - 0.5;

  const point = (index) => {
    at = index;
    const shown =
      at < 0 ? Math.max(...data.curves.map((curve) => curve.values.findLastIndex((value) => value !== null))) : at;
    moment.textContent = shown < 0 ? "" : clock(data.start + (shown + 1) * data.step, data.step < 60_000);
    cursor.setAttribute("d", at < 0 ? "" : `M${xOf(at)},${TOP}V${HEIGHT - BOTTOM}`);
    keys.replaceChildren(
      ...data.curves.map(({ name, kind, values }) =>
        el(
          "li",
          { title: plain(name) },
          el("i", { class: kind }),
          el("span", {}, name),
          el("b", {}, Number.isFinite(values[shown]) ? format(values[shown]) : "no data"),
        ),
      ),
    );
    const near =
      at < 0
        ? []
        : data.marks.filter((mark) => Math.abs(indexOf(mark.time) - at) <= Math.max(0.5, (8 * length) / width));
    tip.hidden = !near.length;
    tip.replaceChildren(...near.slice(0, 3).map((mark) => el("div", {}, `${MARKS[mark.kind]} ${mark.text}`)));
  };
  const draw = () => {
    if (!data?.curves.length || !canvas.clientWidth) return;
    const highest = Math.max(...data.curves.flatMap((curve) => curve.values)),
      peakAt = Math.max(...data.curves.map((curve) => curve.values.indexOf(highest))),
      levels = grid(Math.max(least, cutsOutliers ? usualTop(data.curves) : highest)),
      y = (value) => HEIGHT - BOTTOM - (HEIGHT - TOP - BOTTOM) * Math.min(1, value / levels.at(-1));
    left = 12 + 7 * Math.max(5, ...levels.map((level) => format(level).length));
    width = canvas.clientWidth - left - RIGHT;
    length = Math.max(1, ...data.curves.map((curve) => curve.values.length));
    const span = length * data.step,
      every = TICKS.find((ms) => (width * ms) / span >= 52) || TICKS.at(-1),
      times = [];
    for (let time = Math.ceil(data.start / every) * every; xOf(indexOf(time)) < left + width - 20; time += every)
      times.push(time);
    // Marks that would overlap are drawn as one; the cursor names them.
    const marks = [];
    for (const mark of data.marks)
      if (mark.time >= data.start && marks.every((other) => (width * Math.abs(mark.time - other.time)) / span >= 11))
        marks.push(mark);
    const traces = data.curves.map((curve) => ({ kind: curve.kind, ...trace(curve.values, xOf, y) }));
    canvas.replaceChildren(
      shape(
        "svg",
        { width: "100%", height: HEIGHT, "aria-hidden": "true" },
        levels.map((level) => [
          shape("path", { class: "rule", d: `M${left},${y(level)}h${width}` }),
          shape("text", { class: "level", x: left - 8, y: y(level) + 4 }, level ? format(level) : "0"),
        ]),
        times.map((time) => shape("text", { x: xOf(indexOf(time)), y: HEIGHT - 4 }, clock(time, every < 60_000))),
        traces
          .toReversed()
          .map(({ kind, line, area }) =>
            shape(
              "g",
              { class: kind },
              traces.length < 3 && shape("path", { class: "area", d: area }),
              shape("path", { class: "curve", d: line }),
            ),
          ),
        marks.map((mark) =>
          shape(
            "g",
            { class: "mark", transform: `translate(${Math.min(xOf(indexOf(mark.time)), left + width)})` },
            shape("path", { d: `M0,${TOP}V${HEIGHT - BOTTOM}` }),
            shape("text", { y: TOP - 3 }, MARKS[mark.kind]),
          ),
        ),
        highest > 1.01 * levels.at(-1) &&
          shape(
            "text",
            { class: "outlier", x: Math.max(left + 20, Math.min(xOf(peakAt), left + width - 20)), y: TOP - 3 },
            `↑ ${format(highest)}`,
          ),
        cursor,
      ),
      tip,
    );
    point(Math.min(at, length - 1));
  };
  const move = (index) => point(Math.max(0, Math.min(length - 1, index)));
  for (const name of ["pointermove", "pointerdown"])
    canvas.addEventListener(name, (event) =>
      move(Math.floor(((event.clientX - canvas.getBoundingClientRect().left - left) * length) / width)),
    );
  canvas.addEventListener("pointerleave", (event) => {
    if (event.pointerType === "mouse") point(-1);
  });
  canvas.addEventListener("blur", () => point(-1));
  canvas.addEventListener("keydown", (event) => {
    const now = at < 0 ? length : at,
      next = { ArrowLeft: now - 1, ArrowRight: now + 1, Home: 0, End: length }[event.key];
    if (next === undefined || event.altKey) return;
    event.preventDefault();
    move(next);
  });
  new ResizeObserver(() => requestAnimationFrame(draw)).observe(canvas);
  return {
    figure,
    show(found) {
      data = found;
      figure.hidden = !found.curves.length;
      draw();
    },
  };
}
