// The token that this browser uses, and what a request brings along.

const TOKEN = "lictor-token",
  LOGOUT = "lictor-logout";

export const token = () => localStorage.getItem(TOKEN) || "";

/** The page of the OpenID provider that ends the session from which the token came; "" if there is none. */
export const logoutUrl = () => localStorage.getItem(LOGOUT) || "";

/** Takes another token for this browser; open pages hear of it. */
export function setToken(value, logout = "") {
  if (logout.startsWith("https://")) localStorage.setItem(LOGOUT, logout);
  else localStorage.removeItem(LOGOUT);
  if (value) localStorage.setItem(TOKEN, value);
  else localStorage.removeItem(TOKEN);
  dispatchEvent(new Event("lictor-token"));
}

addEventListener("storage", (event) => {
  if (event.key === TOKEN) dispatchEvent(new Event("lictor-token"));
});

/** The headers of a request. The first proves to the agent that no page of another site asks: those cannot send it. */
export const headers = (secret = token()) => ({
  "X-Requested-With": "lictor",
  ...(secret ? { "X-Consul-Token": secret } : {}),
});
