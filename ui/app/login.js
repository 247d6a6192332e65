// Logging in: with a token, at an OpenID provider in a window of its own, or with a JWT. The page behind stays as it
// is.

import { call, json, put } from "./api.js";
import { headers, logoutUrl, setToken, token } from "./credentials.js";
import { el, notice, timeText } from "./dom.js";
import { enc, namespacePart, place } from "./place.js";

const PENDING = "lictor-login",
  SECRET_BYTES = 24;
const callback = () => new URL("oidc/callback", document.baseURI).href;

function secret() {
  return [...crypto.getRandomValues(new Uint8Array(SECRET_BYTES))]
    .map((byte) => byte.toString(16).padStart(2, "0"))
    .join("");
}

/** Sends a new window to the provider; where none may open, this one goes. */
async function atProvider(method, say) {
  const opened = open("about:blank", "lictor-login", "popup,width=520,height=680");
  const nonce = secret();
  try {
    const { AuthURL: url } = await put(
      "/v1/acl/oidc/auth-url",
      { AuthMethod: method, RedirectURI: callback(), ClientNonce: nonce },
      "POST",
    );
    localStorage.setItem(PENDING, JSON.stringify({ method, nonce, ns: place.ns, back: location.href }));
    if (opened) opened.location.href = url;
    else location.href = url;
    say("Log in at the provider. This page then continues automatically.", "");
  } catch (error) {
    opened?.close();
    say(error.message, "bad");
  }
}

/** The page to which a provider sends people back. */
export async function returned(main) {
  const [note, say] = notice(),
    given = new URLSearchParams(location.search);
  main.append(el("h1", {}, "Logging in"), note);
  const begun = JSON.parse(localStorage.getItem(PENDING) || "null");
  localStorage.removeItem(PENDING);
  history.replaceState(history.state, "", callback()); // The code is good once, but need not stand in the history.
  if (given.get("error"))
    return say(`The provider refused the login: ${given.get("error_description") || given.get("error")}`, "bad");
  if (!begun) return say("This browser has not started a login. Start one with “Log in”.", "bad");
  try {
    const made = await put(
      `/v1/acl/oidc/callback${begun.ns ? `?ns=${enc(begun.ns)}` : ""}`,
      {
        AuthMethod: begun.method,
        State: given.get("state") || "",
        Code: given.get("code") || "",
        ClientNonce: begun.nonce,
      },
      "POST",
    );
    // The token has this page drawn: not every window may be closed.
    history.replaceState(history.state, "", begun.back);
    setToken(made.SecretID, made.IDPLogoutURL);
  } catch (error) {
    return say(error.message, "bad");
  }
  if (window.opener) close();
  return undefined;
}

/** Logs in with the code in an address from `lictor ui`, if there is one; throws if the agent refuses it. */
export async function redeemCode() {
  const code = /^#login=([\w-]+)$/.exec(location.hash)?.[1];
  if (!code) return;
  history.replaceState(history.state, "", location.pathname + location.search);
  const answer = await fetch("/v1/internal/ui/login", {
    method: "POST",
    headers: { ...headers(""), "X-Lictor-Login-Code": code },
  });
  if (!answer.ok) throw new Error(await answer.text());
  setToken((await answer.json()).SecretID);
}

function whoami(box) {
  if (!token()) return;
  json("GET", "/v1/acl/token/self").then(
    (own) => {
      const until = own.ExpirationTime ? `, until ${timeText(own.ExpirationTime)}` : "";
      box.replaceChildren(
        el(
          "p",
          {},
          "Logged in as ",
          el("strong", {}, own.Description || own.AccessorID),
          own.Namespace ? ` in ${own.Namespace}` : "",
          until,
          ".",
        ),
      );
    },
    (error) => box.replaceChildren(el("p", { class: "note bad" }, error.message)),
  );
}

/** @param {string} [problem] why an earlier login failed */
export function openLogin(problem) {
  if (document.querySelector("dialog.login")) return;
  const [note, say] = notice(),
    own = el("div"),
    providers = el("div", { class: "stack" });
  const field = el("input", { type: "password", autocomplete: "off", required: true, spellcheck: false });
  const method = el("input", { required: true, autocomplete: "off" }),
    jwt = el("textarea", { required: true, spellcheck: false, class: "short" });
  const done = (value) => {
    setToken(value);
    dialog.close();
  };
  const byToken = async (event) => {
    event.preventDefault();
    const before = token(),
      wanted = field.value.trim();
    // A token that nobody knows would hide the whole cluster: it is tried first.
    const answer = await fetch("/v1/acl/token/self", {
      headers: { "X-Consul-Token": wanted, "X-Requested-With": "lictor" },
    }).catch(() => null);
    if (!answer) return say("The agent is not responding, or this is not a valid token.", "bad");
    if (answer.status === 403)
      return say(`This token does not exist${before ? "; you keep the current one" : ""}.`, "bad");
    return done(wanted);
  };
  const byJwt = async (event) => {
    event.preventDefault();
    try {
      done(
        (await put("/v1/acl/login", { AuthMethod: method.value.trim(), BearerToken: jwt.value.trim() }, "POST"))
          .SecretID,
      );
    } catch (error) {
      say(error.message, "bad");
    }
  };
  // A token that came of a login is destroyed; one that was handed out is only forgotten here.
  const logOut = async () => {
    // First: only right after a click may a tab open.
    if (logoutUrl()) open(logoutUrl(), "_blank", "noopener,noreferrer");
    await call("POST", "/v1/acl/logout").catch(() => {});
    done("");
  };
  const dialog = el(
    "dialog",
    { class: "login", "aria-labelledby": "login-title" },
    el("h2", { id: "login-title" }, "Log in"),
    own,
    note,
    namespacePart()
      ? el("p", { class: "soft" }, "Auth methods are those of the namespace ", el("strong", {}, place.ns), ".")
      : null,
    providers,
    el(
      "form",
      { class: "stack plain", onsubmit: byToken },
      el("label", {}, "Token", field),
      el(
        "div",
        { class: "actions" },
        el("button", { class: "main" }, "Use token"),
        token() ? el("button", { type: "button", onclick: logOut }, "Log out") : null,
        el("button", { type: "button", onclick: () => dialog.close() }, "Cancel"),
      ),
    ),
    el(
      "details",
      {},
      el("summary", {}, "With a JWT"),
      el(
        "form",
        { class: "stack plain", onsubmit: byJwt },
        el("label", {}, "Auth method", method),
        el("label", {}, "JWT", jwt),
        el("div", { class: "actions" }, el("button", {}, "Log in with JWT")),
      ),
    ),
  );
  const came = () => dialog.close();
  addEventListener("lictor-token", came, { once: true });
  dialog.addEventListener("close", () => {
    removeEventListener("lictor-token", came);
    dialog.remove();
  });
  document.body.append(dialog);
  dialog.showModal();
  if (typeof problem === "string") say(problem, "bad");
  whoami(own);
  json("GET", "/v1/internal/ui/oidc-auth-methods")
    .then((found) =>
      providers.replaceChildren(
        ...found.map((one) =>
          el(
            "button",
            { type: "button", class: "main", onclick: () => atProvider(one.Name, say) },
            `Log in with ${one.DisplayName || one.Name}`,
          ),
        ),
      ),
    )
    .catch(() => {});
}
