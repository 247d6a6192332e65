// What the token may do. A control that it may not use is shown all the same, with the rule that is missing.

import { deniesByDefault, put } from "./api.js";
import { token } from "./credentials.js";
import { el, empty } from "./dom.js";
import { place } from "./place.js";

const LIMIT = 60;
let known = new Map(),
  waiting = [];
addEventListener("lictor-token", () => {
  known = new Map();
});

async function askAll() {
  const now = waiting.splice(0, LIMIT);
  if (waiting.length) setTimeout(askAll);
  try {
    const answers = await put(
      "/v1/internal/acl/authorize",
      now.map(({ Resource, Access, Segment, Namespace }) => ({ Resource, Access, Segment, Namespace })),
      "POST",
    );
    for (const [at, one] of now.entries()) one.done(answers[at].Allow);
  } catch (error) {
    // 401: access control is off. Whatever else is wrong, the agent judges the act itself, too.
    for (const one of now) one.done(error.status !== 403);
  }
}

/** Whether the token may do something; many questions at once are one request. */
export function may(resource, access, segment = "") {
  const key = JSON.stringify([token(), place.ns, resource, access, segment]);
  if (!known.has(key)) {
    known.set(
      key,
      new Promise((done) => {
        if (!waiting.length) setTimeout(askAll);
        waiting.push({ Resource: resource, Access: access, Segment: segment, Namespace: place.ns || undefined, done });
      }),
    );
  }
  return known.get(key);
}

const rule = (resource, access, segment) =>
  segment ? `${resource} "${segment}" { policy = "${access}" }` : `${resource} = "${access}"`;

/**
 * The rules that the token lacks to see every row of a list. Each of `reads` is a resource, or that and a name or
 * prefix.
 */
async function lacking(reads) {
  if (!token() && !deniesByDefault()) return [];
  const wanted = reads.map((one) => (Array.isArray(one) ? one : [one, ""]));
  const allowed = await Promise.all(wanted.map(([resource, segment]) => may(resource, "read", segment)));
  return wanted
    .filter((_, at) => !allowed[at])
    .map(([resource, segment]) =>
      resource === "intention"
        ? `service${segment ? "" : "_prefix"} "${segment}" { intentions = "read" }`
        : `${resource}${segment && resource !== "key" ? "" : "_prefix"} "${segment}" { policy = "read" }`,
    );
}

const cure = (rules) =>
  token()
    ? ["To see all, your token needs ", ...rules.flatMap((one, at) => [at ? " and " : "", el("code", {}, one)]), "."]
    : ["Log in to see them."];

/** What stands in place of an empty list: `text` only if the token would see its rows, because ACLs filter silently. */
export function emptyOrHidden(reads, nouns, ...text) {
  const box = empty();
  lacking(reads).then((rules) =>
    box.append(...(rules.length ? [`ACLs may hide ${nouns}. `, ...cure(rules)] : text.flat())),
  );
  return box;
}

/** A note beside a list, which stays empty if the token sees all of its rows. */
export function partlyHidden(reads, nouns) {
  const note = el("span");
  lacking(reads).then((rules) => {
    if (rules.length) note.append(` · ACLs may hide other ${nouns}.`);
  });
  return note;
}

/** Disables a control, and says beside it why, unless the token has a right. Returns the control. */
export function needs(control, resource, access, segment = "") {
  may(resource, access, segment).then((allowed) => {
    if (allowed) return;
    const missing = rule(resource, access, segment);
    control.disabled = true;
    control.title = `Your token lacks ${missing}`;
    const beside = control.parentElement;
    if (beside && ![...beside.querySelectorAll(".lacks")].some((one) => one.dataset.rule === missing)) {
      beside.append(el("span", { class: "soft lacks", "data-rule": missing }, "needs ", el("code", {}, missing)));
    }
  });
  return control;
}
