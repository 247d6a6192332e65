// Answers without an end, such as an agent's log or live requests: read line by line, and asked for again when they
// break off.

import { ApiError } from "./api.js";
import { headers } from "./credentials.js";
import { el } from "./dom.js";
import { seat } from "./live.js";

const PAUSE_MS = 2000;

/** Nothing instead of what the agent does not bring any more. */
const lost = () => null;

/**
 * Calls `take(lines)` with what comes from `path`, until `signal` aborts, and `say` with why nothing comes, or "" when
 * it does again. Raises ApiError for what the agent refuses.
 * @param {string} path @param {AbortSignal} signal @param {(lines: string[]) => void} take @param {(why: string) =>
 * void} say
 */
export async function readLines(path, signal, take, say) {
  const ended = new AbortController(),
    own = AbortSignal.any([signal, ended.signal]);
  try {
    await seat(own, () => say("Three other tabs already show logs or requests. Close one of them to continue here."));
    while (!own.aborted) {
      const response = await fetch(path, { headers: headers(), signal: own }).catch(lost);
      if (response && !response.ok && response.status < 500) throw new ApiError(response.status, await response.text());
      if (response?.ok) {
        say("");
        const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
        let rest = "";
        for (
          let piece = await reader.read().catch(lost);
          piece && !piece.done;
          piece = await reader.read().catch(lost)
        ) {
          const lines = (rest + piece.value).split("\n");
          rest = lines.pop();
          take(lines.filter(Boolean));
        }
      }
      if (own.aborted) return;
      say("The agent is not responding. Retrying…");
      await new Promise((done) => setTimeout(done, PAUSE_MS));
    }
  } finally {
    ended.abort();
  }
}

/**
 * A button that holds lines back until it is pressed again, and the function that takes them; of those held, the last
 * `most` are kept.
 */
export function pausable(most, show) {
  let held = [];
  const isPaused = () => button.getAttribute("aria-pressed") === "true";
  const button = el(
    "button",
    {
      type: "button",
      "aria-pressed": "false",
      onclick: () => {
        button.setAttribute("aria-pressed", String(!isPaused()));
        button.textContent = isPaused() ? "Continue" : "Pause";
        if (!isPaused()) show(held.splice(0));
      },
    },
    "Pause",
  );
  return [
    button,
    (lines) => {
      if (isPaused()) held = [...held, ...lines].slice(-most);
      else show(lines);
    },
  ];
}
