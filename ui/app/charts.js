// Small pieces of SVG: shapes, lines with gaps, and sparklines.

import { plain } from "./dom.js";

/** An SVG element; children that are not nodes become text. @returns {any} */
export function shape(name, attributes = {}, ...children) {
  const node = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const [key, value] of Object.entries(attributes)) node.setAttribute(key, value);
  node.append(
    ...children
      .flat(Infinity)
      .filter(Boolean)
      .map((child) => (child instanceof Node ? child : plain(child))),
  );
  return node;
}

/** The paths of a line through `values` and of the area below it. A null is a gap; a value between gaps is a dot. */
export function trace(values, x, y) {
  const runs = [];
  values.forEach((value, at) => {
    if (value === null) return;
    if (!at || values[at - 1] === null) runs.push([]);
    runs.at(-1).push([x(at).toFixed(1), y(value).toFixed(1)]);
  });
  return {
    line: runs.map((run) => `M${run.join("L")}h0`).join(""),
    area: runs.map((run) => `M${run[0][0]},${y(0)}L${run.join("L")}V${y(0)}z`).join(""),
  };
}

/**
 * The rate of calls, with the failed ones in red, from the `Points` of a series of `/v1/traffic/series`.
 * It is decoration: put the figures beside it. Its size is that of the class `sparkline`.
 */
export function sparkline(series) {
  // A short history gets the whole width.
  const first = series.findIndex(Boolean),
    points =
      first === series.length - 1
        ? [series[first], series[first]]
        : series.slice(Math.max(0, Math.min(first, series.length - 5)));
  const rates = (count) => points.map((point) => (point?.Seconds ? count(point) / point.Seconds : null));
  const calls = rates((point) => point.Requests + point.Connections),
    errors = rates((point) => point.Errors),
    top = Math.max(...calls) || 1;
  const x = (at) => (100 * at) / Math.max(points.length - 1, 1),
    y = (value) => 23 - (21 * value) / top,
    all = trace(calls, x, y);
  return shape(
    "svg",
    { class: "sparkline", viewBox: "0 0 100 24", preserveAspectRatio: "none", "aria-hidden": "true" },
    shape("path", { class: "area", d: all.area }),
    errors.some(Boolean) && shape("path", { class: "failed", d: trace(errors, x, y).area }),
    shape("path", { class: "curve", d: all.line }),
  );
}
