// What all tabs of a browser have in common. A browser opens six connections to an agent for all of them together; here
// one of them follows whatever any tab shows, three are for streams (logs, live requests), and two stay free for
// questions and changes. Only where tabs show more than an agent tells in one answer, streams give up a connection for
// the rest. It runs as a SharedWorker, or, where there is none, within each tab for that tab alone.
//
// A tab says again and again what it wants now, `{ token, reads: [[id, path]…], streams: [id…] }`, so that nothing has
// to be taken back one by one, and one that is gone without a word is forgotten. It hears `{ ids, status, text, denies
// }` for each answer, `{ lost: true }` when the agent is away, `{ ids, seat }` for its streams, and `{ alive: true }`.

import { headers } from "./credentials.js";

/** Reads in one answer: the agent takes no more. */
const LIMIT = 100;
const STREAMS = 3,
  FIRST_PAUSE_MS = 500,
  LAST_PAUSE_MS = 8000,
  SILENCE_MS = 60_000,
  FORGOTTEN_MS = 180_000,
  GATHER_MS = 5;
const LINE = /^(\d+) (\d+) (\d+) /;

/**
 * @type {Map<MessagePort, {token: string, reads: Map<number, string>, streams: number[], seated: Set<number>, heard:
 * number}>}
 */
const tabs = new Map();
/** @type {Map<string, Line>} by token: who has another one sees something else */
const lines = new Map();

const sleep = (ms) =>
  new Promise((done) => {
    setTimeout(done, ms);
  });

/** Everything that is followed with one token. */
class Line {
  constructor(token) {
    this.token = token;
    this.known = new Map();
    this.running = new AbortController();
    /** What breaks off the present answers. @type {Set<AbortController>} */
    this.answers = new Set();
  }

  /** Breaks off the present answers, which are then asked for again. */
  cut() {
    for (const answer of this.answers) answer.abort();
  }

  /** Follows these paths, and nothing else, from now on. */
  want(paths) {
    if (paths.size === this.known.size && [...paths].every((path) => this.known.has(path))) return;
    this.known = new Map([...paths].map((path) => [path, this.known.get(path) || { index: "0", answer: null }]));
    this.running.abort();
    this.running = new AbortController();
    const reads = [...this.known];
    for (let at = 0; at < reads.length; at += LIMIT) this.run(reads.slice(at, at + LIMIT), this.running.signal);
  }

  async run(reads, signal) {
    const asked = () =>
      reads
        .map(
          ([path, { index }]) => `read=${encodeURIComponent(`${path}${path.includes("?") ? "&" : "?"}index=${index}`)}`,
        )
        .join("&");
    for (let pause = FIRST_PAUSE_MS; !signal.aborted; pause = Math.min(pause * 2, LAST_PAUSE_MS)) {
      const broken = new AbortController();
      this.answers.add(broken);
      try {
        const response = await fetch(`/v1/internal/ui/follow?${asked()}`, {
          headers: headers(this.token),
          signal: AbortSignal.any([signal, broken.signal]),
        });
        const denies = response.headers.get("X-Consul-Default-ACL-Policy") === "deny";
        if (!response.ok) {
          const text = await response.text();
          for (const [path] of reads) this.tell(path, { status: response.status, text, denies });
        } else {
          for await (const line of linesOf(response, () => broken.abort())) {
            const found = LINE.exec(line);
            if (!found) continue;
            const [path, held] = reads[Number(found[1])];
            held.index = found[3];
            held.answer = { status: Number(found[2]), text: line.slice(found[0].length), denies };
            this.tell(path, held.answer);
            pause = FIRST_PAUSE_MS;
          }
          throw new Error("the agent closed the connection");
        }
      } catch {
        if (signal.aborted) return;
        for (const [port, tab] of tabs) if (tab.token === this.token) port.postMessage({ lost: true });
      } finally {
        this.answers.delete(broken);
      }
      // Whoever answers next may count anew.
      for (const [, held] of reads) {
        held.index = "0";
        held.answer = null;
      }
      await sleep(pause);
    }
  }

  tell(path, answer) {
    for (const [port, tab] of tabs) {
      const ids =
        tab.token === this.token ? [...tab.reads].filter(([, wanted]) => wanted === path).map(([id]) => id) : [];
      if (ids.length) port.postMessage({ ids, ...answer });
    }
  }
}

/** The lines of a streamed answer; `silent` is called when nothing comes for too long: the agent sends empty ones. */
async function* linesOf(response, silent) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader(),
    pieces = [];
  for (;;) {
    const timer = setTimeout(silent, SILENCE_MS),
      { done, value } = await reader.read().finally(() => clearTimeout(timer));
    if (done) return;
    const [first, ...more] = value.split("\n");
    pieces.push(first);
    if (!more.length) continue;
    yield pieces.splice(0).join("");
    pieces.push(more.pop());
    yield* more;
  }
}

let planned = false;
/** Brings what is followed, and who has a stream, in line with what the tabs want. */
function plan() {
  planned = false;
  const wanted = new Map([...lines.keys()].map((token) => [token, new Set()]));
  let free = STREAMS;
  for (const [port, tab] of tabs) {
    if (Date.now() - tab.heard > FORGOTTEN_MS) {
      tabs.delete(port);
      continue;
    }
    if (!wanted.has(tab.token)) wanted.set(tab.token, new Set());
    for (const path of tab.reads.values()) wanted.get(tab.token).add(path);
    free -= tab.seated.size;
  }
  for (const [token, paths] of wanted) {
    free -= Math.max(0, Math.ceil(paths.size / LIMIT) - 1);
    if (!lines.has(token)) lines.set(token, new Line(token));
    lines.get(token).want(paths);
    if (!paths.size) lines.delete(token);
  }
  for (const [port, tab] of tabs) {
    for (const id of tab.streams) {
      if (tab.seated.has(id)) continue;
      if (free > 0) {
        tab.seated.add(id);
        free -= 1;
      }
      port.postMessage({ ids: [id], seat: tab.seated.has(id) });
    }
  }
}

/** Takes a tab in, which speaks through `port`. @param {MessagePort} port */
export function join(port) {
  port.onmessage = ({ data: { token, reads, streams } }) => {
    const before = tabs.get(port),
      same = before?.token === token;
    port.postMessage({ alive: true });
    if (reads.length || streams.length)
      tabs.set(port, {
        token,
        reads: new Map(reads),
        streams,
        seated: new Set(streams.filter((id) => before?.seated.has(id))),
        heard: Date.now(),
      });
    else tabs.delete(port);
    // What another tab follows already is known.
    for (const [id, path] of reads) {
      const answer = same && before.reads.has(id) ? null : lines.get(token)?.known.get(path)?.answer;
      if (answer) port.postMessage({ ids: [id], ...answer });
    }
    if (!planned) {
      planned = true;
      setTimeout(plan, GATHER_MS);
    }
  };
}

// A connection that is cut says nothing; this tells of it in time.
addEventListener("offline", () => {
  for (const line of lines.values()) line.cut();
});
addEventListener("connect", (event) => join(/** @type {MessageEvent} */ (event).ports[0]));
