// Requests to the agent, and reads that stay fresh.

import { headers } from "./credentials.js";
import { link, loading } from "./dom.js";
import { watch } from "./live.js";
import { inDatacenter, inNamespace } from "./place.js";

const SLOW_MS = 8000;
const AWAY = "The agent is not responding. Check that it is running; this page resumes once it responds.";

export class ApiError extends Error {
  /** @param {number} status @param {string} text */
  constructor(status, text) {
    super(text || `the agent responded with ${status}`);
    this.status = status;
  }
}

/** What is called with every answer, its text when it is a refusal: the session looks after the token with it. */
let watcher = (response, text) => {};
export const watchAnswers = (watch) => {
  watcher = watch;
};

// Whether the agent denies what no token and no intention allows; told by every answer.
let denies = false;
export const deniesByDefault = () => denies;

/** @param {string} method @param {string} path @param {{body?: any, signal?: AbortSignal}} [options] */
async function ask(method, path, { body, signal } = {}) {
  const response = await fetch(inDatacenter(inNamespace(path)), { method, body, signal, headers: headers() }).catch(
    (error) => {
      throw signal?.aborted ? error : new ApiError(0, AWAY);
    },
  );
  denies = response.headers.get("X-Consul-Default-ACL-Policy") === "deny";
  if (response.ok) {
    watcher(response, "");
    if (!live.classList.contains("on")) show("on", "live");
  }
  return response;
}

async function refusal(response) {
  const text = await response.text();
  watcher(response, text);
  return new ApiError(response.status, text);
}

/**
 * One request that has to succeed.
 * @param {string} method @param {string} path @param {{body?: any, signal?: AbortSignal}} [options]
 */
export async function call(method, path, options) {
  const response = await ask(method, path, options);
  if (!response.ok) throw await refusal(response);
  return response;
}

/** @param {string} method @param {string} path @param {{body?: any, signal?: AbortSignal}} [options] */
export const json = async (method, path, options) => (await call(method, path, options)).json();
export const put = (path, value, method = "PUT") => json(method, path, { body: JSON.stringify(value) });

const live = document.getElementById("live");
function show(state, text) {
  live.className = `live ${state}`;
  live.textContent = text;
}

const problem = document.getElementById("problem");
/** Says above the page what the agent refused; without an error it takes that back. */
export function complain(error) {
  problem.hidden = !error;
  problem.replaceChildren(
    !error ? "" : error.status === 403 ? "Your token may not see this. Log in with another one." : error.message,
  );
  // The overview itself says why.
  if (error?.status >= 500 && !document.querySelector("nav a[data-page=overview][aria-current]"))
    problem.append(". ", link("overview", "See what is wrong with the cluster"));
}
/** What stands in place of something that the agent refuses to show. */
export const unavailable = (error, what) =>
  error.status === 403 ? `Your token may not see ${what}.` : `The agent cannot show ${what} right now.`;

/** How often in a row the agent did not respond. One time is no news: it may have been restarted. */
let misses = 0;
function miss(times) {
  misses += times;
  if (misses > 1) complain(new ApiError(0, AWAY));
}
function hear() {
  if (misses > 1) complain(null);
  misses = 0;
}

/**
 * Calls `render(value)` now and after every change until `signal` aborts. A 404 renders `null`. What the agent refuses
 * goes to `fail`, and null when it does not any more. Until the first answer the box `into` says that `what` is
 * loading.
 * @param {string} path @param {AbortSignal} signal @param {(value: any) => any} render @param {{fail?: (error: any) =>
 * any, into?: HTMLElement, what?: string}} [options]
 */
export function follow(path, signal, render, { fail = complain, into, what = "" } = {}) {
  let failed = false;
  const loaded = into ? loading(into, what) : () => {};
  const late = setTimeout(() => {
    if (!signal.aborted && !document.hidden && !live.classList.contains("on")) miss(2);
  }, SLOW_MS);
  watch(inDatacenter(inNamespace(path)), signal, (answer) => {
    if (!answer) {
      show("off", "disconnected");
      return miss(1);
    }
    clearTimeout(late);
    hear();
    const { status, text } = answer,
      refused = status !== 200 && status !== 404;
    denies = answer.denies;
    watcher(answer, refused ? text : "");
    if (refused) {
      failed = true;
      const error = new ApiError(status, text);
      loaded(fail === complain ? unavailable(error, what) : "");
      if (fail === complain) show("off", `error ${status}`);
      return fail(error);
    }
    show("on", "live");
    if (failed) fail(null);
    failed = false;
    loaded();
    return render(status === 404 ? null : JSON.parse(text));
  });
}
