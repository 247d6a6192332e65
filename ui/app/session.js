// Who the reader is to the agent: a hint when that is nobody, a word in time before a token expires, and one when it
// has. What is on the page stays there meanwhile, text that is being typed as well.

import { deniesByDefault, json, watchAnswers } from "./api.js";
import { token } from "./credentials.js";
import { el, timeText } from "./dom.js";
import { openLogin } from "./login.js";
import { place } from "./place.js";

const ANONYMOUS = "00000000-0000-0000-0000-000000000002";
const GONE = "ACL not found",
  WARN_MS = 5 * 60_000,
  LONGEST_TIMER = 2 ** 31 - 1;
const note = document.getElementById("access"),
  button = document.getElementById("token");
let asked = false,
  timer = 0;

function say(text, action) {
  note.hidden = !text;
  note.replaceChildren(text, text ? el("button", { type: "button", onclick: () => openLogin() }, action) : "");
}

/** Whether access control is on and the reader is nobody to it: an agent may have a token for those who bring none. */
const isNobody = () =>
  json("GET", "/v1/acl/token/self").then(
    (own) => own.AccessorID === ANONYMOUS,
    (error) => error.status === 403,
  );

watchAnswers(async (response, text) => {
  // With 404 it is something else that is gone: a policy, say.
  if (response.status === 403 && text.includes(GONE) && token())
    return say(
      "Your token has expired or was deleted. This page shows the last data that you were allowed to see.",
      "Log in again",
    );
  if (asked || token() || !deniesByDefault()) return undefined;
  asked = true;
  if ((await isNobody()) && !token()) say("Access control is on. Log in to see the cluster.", "Log in");
  return undefined;
});

/** Looks up how long the token lasts. */
async function inspect() {
  clearTimeout(timer);
  say("");
  asked = false;
  button.textContent = token() ? "Token" : "Log in";
  if (!token()) return;
  const own = await json("GET", "/v1/acl/token/self").catch(() => null);
  if (!own) return;
  button.title = own.Description || own.AccessorID;
  if (!own.ExpirationTime) return;
  const until = new Date(own.ExpirationTime),
    left = until.getTime() - Date.now();
  const warn = () => say(`Your token expires at ${timeText(until)}.`, "Log in again");
  if (left - WARN_MS < LONGEST_TIMER) timer = setTimeout(warn, Math.max(0, left - WARN_MS));
}

/** Watches over the token; `redraw` shows the page anew. */
export function beginSession(redraw) {
  addEventListener("lictor-token", () => {
    inspect();
    if (!place.unsaved) redraw();
  });
  inspect();
}
