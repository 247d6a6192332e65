// A window onto a picture, moved and zoomed by mouse, touch and keyboard.

import { el } from "./dom.js";

const MARGIN = 20,
  STEP = 60,
  SMALLEST = 0.15,
  LARGEST = 3,
  DRAG = 4;
/** The smallest scale at which the picture's text is easy to read. */
export const LEGIBLE = 0.8;

/**
 * `world` holds the picture. Until the reader moves it, and again after `reset()`, it is fitted into `frame` as far as it
 * stays legible.
 */
export function viewport(label, signal) {
  const world = el("div", { class: "world" }),
    pointers = new Map();
  let x = 0,
    y = 0,
    scale = 1,
    least = LEGIBLE,
    width = 1,
    height = 1,
    isMoved = false,
    dragged = 0;
  const apply = () => {
    world.style.transform = `translate(${x}px, ${y}px) scale(${scale})`;
  };
  const pan = (right, down) => {
    x += right;
    y += down;
    isMoved = true;
    apply();
  };
  const zoom = (factor, atX = frame.clientWidth / 2, atY = frame.clientHeight / 2) => {
    const change = Math.min(LARGEST, Math.max(SMALLEST, scale * factor)) / scale;
    scale *= change;
    pan((atX - x) * (change - 1) * -1, (atY - y) * (change - 1) * -1);
  };
  const scaleFor = (wide, high) =>
    Math.min((frame.clientWidth - 2 * MARGIN) / wide, (frame.clientHeight - 2 * MARGIN) / high);
  const place = () => {
    const largest = parseFloat(getComputedStyle(document.documentElement).fontSize) / 12;
    scale = Math.max(least, Math.min(largest, scaleFor(width, height)));
    x = Math.max(MARGIN, (frame.clientWidth - width * scale) / 2);
    [y, isMoved] = [(frame.clientHeight - height * scale) / 2, false];
    apply();
  };
  const fit = () => {
    least = SMALLEST;
    place();
  };
  const button = (text, name, onclick) =>
    el("button", { type: "button", "aria-label": name, title: name, onclick }, text);
  const frame = el(
    "div",
    { class: "viewport", tabIndex: 0, role: "region", "aria-label": label },
    world,
    el(
      "div",
      { class: "zoom" },
      button("+", "Zoom in", () => zoom(1.3)),
      button("−", "Zoom out", () => zoom(1 / 1.3)),
      button("Fit", "Fit to the window", fit),
    ),
  );
  const within = (event) => {
    const rect = frame.getBoundingClientRect();
    return [event.clientX - rect.left, event.clientY - rect.top];
  };

  frame.addEventListener(
    "wheel",
    (event) => {
      event.preventDefault();
      zoom(Math.exp(-event.deltaY * (event.deltaMode ? 0.05 : event.ctrlKey ? 0.01 : 0.002)), ...within(event));
    },
    { passive: false },
  );
  frame.addEventListener("pointerdown", (event) => {
    if (!event.button) pointers.set(event.pointerId, within(event));
    dragged = 0;
  });
  frame.addEventListener("pointermove", (event) => {
    const before = pointers.get(event.pointerId),
      now = within(event);
    if (!before) return;
    const other = [...pointers.values()].find((one) => one !== before),
      distance = (a, b) => Math.hypot(a[0] - b[0], a[1] - b[1]);
    if (dragged < DRAG && distance(before, now) < DRAG) return;
    dragged = DRAG;
    frame.setPointerCapture(event.pointerId);
    pointers.set(event.pointerId, now);
    if (other)
      zoom(distance(now, other) / (distance(before, other) || 1), (now[0] + other[0]) / 2, (now[1] + other[1]) / 2);
    pan((now[0] - before[0]) / pointers.size, (now[1] - before[1]) / pointers.size);
  });
  for (const name of ["pointerup", "pointercancel"])
    addEventListener(name, (/** @type {any} */ event) => pointers.delete(event.pointerId), { signal });
  frame.addEventListener("keydown", (event) => {
    const act = {
      "+": () => zoom(1.3),
      "=": () => zoom(1.3),
      "-": () => zoom(1 / 1.3),
      0: fit,
      ArrowLeft: () => pan(STEP, 0),
      ArrowRight: () => pan(-STEP, 0),
      ArrowUp: () => pan(0, STEP),
      ArrowDown: () => pan(0, -STEP),
    }[event.key];
    if (!act || event.defaultPrevented || event.ctrlKey || event.metaKey || event.altKey) return;
    event.preventDefault();
    act();
  });
  const observer = new ResizeObserver(() => {
    if (!isMoved) place();
  });
  observer.observe(frame);
  signal.addEventListener("abort", () => observer.disconnect());

  return {
    frame,
    world,
    scaleFor,
    reset() {
      least = LEGIBLE;
      place();
    },
    resize(newWidth, newHeight) {
      [width, height] = [newWidth, newHeight];
      if (!isMoved) place();
    },
    /** Moves an element of the picture into the window, if it is outside. */
    reveal(element) {
      const outer = frame.getBoundingClientRect(),
        inner = element.getBoundingClientRect();
      const right = Math.max(0, outer.left - inner.left) + Math.min(0, outer.right - inner.right),
        down = Math.max(0, outer.top - inner.top) + Math.min(0, outer.bottom - inner.bottom);
      if (right || down) pan(right + MARGIN * Math.sign(right), down + MARGIN * Math.sign(down));
    },
  };
}
