// This tab's end of `hub.js`, which follows reads for all tabs and shares out the browser's connections.

import { token } from "./credentials.js";
import { join } from "./hub.js";

const ANNOUNCE_MS = 30_000,
  ANSWER_MS = 5_000;
const reads = new Map(),
  streams = new Map();
/** @type {MessagePort | null} */
let port = null;
let last = 0,
  due = false,
  missing = 0;

function hear({ data: { ids = [], alive = false, lost = false, ...answer } }) {
  if (alive) {
    clearTimeout(missing);
    missing = 0;
  }
  if (lost) for (const { take } of reads.values()) take(null);
  for (const id of ids) (reads.get(id) || streams.get(id))?.take(answer);
}

/** A hub for this tab alone: of its own, where the browser has no SharedWorker or lets none run. */
function alone() {
  const { port1, port2 } = new MessageChannel();
  join(port2);
  use(port1);
}

function use(found) {
  // A hub that was only slow would else keep for a while what this tab wanted through the old port.
  if (port) {
    announce(true);
    port.close();
  }
  port = found;
  port.onmessage = hear;
  announce();
}

function connect() {
  try {
    // The name holds the hub's version: a tab from before an update keeps its own.
    const worker = new SharedWorker(new URL("hub.js", import.meta.url), {
      type: "module",
      name: /** @type {HTMLMetaElement} */ (document.querySelector("meta[name=hub]")).content,
    });
    worker.onerror = alone;
    use(worker.port);
  } catch {
    alone();
  }
}

/**
 * Says what this tab wants: nothing but its streams while nobody looks at it, and nothing at all when it is `leaving`.
 */
function announce(leaving = false) {
  due = false;
  const looked = !leaving && !document.hidden;
  port.postMessage({
    token: token(),
    reads: looked ? [...reads].map(([id, { path }]) => [id, path]) : [],
    streams: leaving ? [] : [...streams.keys()],
  });
  if (!missing && !leaving)
    missing = setTimeout(() => {
      missing = 0;
      connect();
    }, ANSWER_MS);
}

function changed() {
  if (due) return;
  due = true;
  queueMicrotask(() => {
    if (port) announce();
    else connect();
  });
}

function want(kind, one, signal) {
  if (signal.aborted) return;
  last += 1;
  const id = last;
  kind.set(id, one);
  signal.addEventListener(
    "abort",
    () => {
      kind.delete(id);
      changed();
    },
    { once: true },
  );
  changed();
}

/**
 * Calls `take({ status, text, denies })` with the answer at `path` now and after every change until `signal` aborts,
 * and `take(null)` when the agent is away. @param {string} path @param {AbortSignal} signal @param {(answer: any) =>
 * void} take
 */
export const watch = (path, signal, take) => want(reads, { path, take }, signal);

/**
 * Resolves when this tab may keep a connection of its own for a stream; `full` is called when it has to wait for that.
 */
export const seat = (signal, full) =>
  /** @type {Promise<void>} */ (
    new Promise((done) => {
      signal.addEventListener("abort", () => done(), { once: true });
      want(streams, { take: ({ seat: has }) => (has ? done() : full()) }, signal);
    })
  );

document.addEventListener("visibilitychange", changed);
addEventListener("lictor-token", changed);
addEventListener("pagehide", () => {
  if (port) announce(true);
});
addEventListener("pageshow", (event) => {
  if (event.persisted) changed();
});
setInterval(() => {
  if (port && (streams.size || !document.hidden)) announce();
}, ANNOUNCE_MS);
