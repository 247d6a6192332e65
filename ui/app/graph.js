// Boxes in columns, joined by lines. The boxes are plain elements, so that text wraps and links and buttons work; only
// the lines are SVG. On narrow screens the columns stand below each other and the lines run along the left edge.

import { shape } from "./charts.js";
import { el } from "./dom.js";

const GUTTER = 12,
  HEAD = 6,
  PORT = 14;

/** A way past columns that a line crosses: it keeps a place free there. */
export const passage = () => el("div", { class: "passage" });

const between = (x, y, toX, toY) => `C${(x + toX) / 2} ${y} ${(x + toX) / 2} ${toY} ${toX} ${toY}`;

/**
 * `columns` are lists of elements; `edges` are `{ from, to, kind, width, past }` between elements in them, with the
 * passages that the line takes. Lines that share an element meet it side by side, in the order of their other ends.
 */
export function graph(columns, edges) {
  const lines = shape("svg", { class: "lines", "aria-hidden": "true" });
  const box = el(
    "div",
    { class: "graph" },
    lines,
    columns.map((column) => el("div", { class: "column" }, column)),
  );
  const draw = () => {
    const frame = box.getBoundingClientRect(),
      stacked = getComputedStyle(box).flexDirection === "column";
    const placeOf = (element) => {
      const rect = ((stacked && element.closest(".box")) || element).getBoundingClientRect();
      return {
        left: rect.left - frame.left,
        right: rect.right - frame.left,
        y: rect.top + rect.height / 2 - frame.top,
        height: rect.height,
      };
    };
    const portOf = (edge, end, other) => {
      const place = placeOf(edge[end]),
        beside = edges
          .filter((one) => one[end] === edge[end])
          .sort((a, b) => placeOf(a[other]).y - placeOf(b[other]).y);
      return {
        ...place,
        y:
          place.y +
          Math.min(PORT, place.height / (beside.length + 1)) * (beside.indexOf(edge) - (beside.length - 1) / 2),
      };
    };
    lines.replaceChildren(
      ...edges.flatMap((edge) => {
        const { kind, width = 1.75, past = [] } = edge,
          [start, end] = stacked
            ? [placeOf(edge.from), placeOf(edge.to)]
            : [portOf(edge, "from", "to"), portOf(edge, "to", "from")];
        let [x, y] = [start.right, start.y],
          path = `M${x} ${y}`;
        for (const gap of past.map(placeOf)) {
          path += `${between(x, y, gap.left, gap.y)}H${gap.right}`;
          [x, y] = [gap.right, gap.y];
        }
        path = stacked
          ? `M${start.left} ${start.y}H${end.left - GUTTER}V${end.y}H${end.left - HEAD}`
          : path + between(x, y, end.left - HEAD, end.y);
        return [
          shape("path", { d: path, class: `edge ${kind}`, "stroke-width": stacked ? 1.75 : width }),
          shape("path", {
            d: `M${end.left} ${end.y}l${-HEAD - 2} ${-HEAD + 1}v${2 * HEAD - 2}z`,
            class: `head ${kind}`,
          }),
        ];
      }),
    );
  };
  new ResizeObserver(draw).observe(box);
  return box;
}
