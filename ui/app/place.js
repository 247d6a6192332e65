// Where the reader is: the namespace and the datacenter in the address, links to other pages, and text that is not
// saved yet.

export const DEFAULT = "default";
/**
 * `ns` is empty until namespaces are `enabled`; `home` is the namespace of the token, and `own` the agent's datacenter.
 */
export const place = { dc: "", own: "", ns: "", home: DEFAULT, enabled: false, unsaved: false };
export const enc = encodeURIComponent;
/**
 * A path of several names. Where one of them is made of dots, its slashes are encoded, too: else a browser goes up
 * there.
 */
export const encPath = (path) =>
  path
    .split("/")
    .map(enc)
    .join(/(^|\/)\.\.?(\/|$)/.test(path) ? "%2F" : "/");

/** How an address begins that leads into a namespace. One that names none leads into that of the token. */
export const namespacePart = (ns = place.ns) =>
  !ns || (ns === DEFAULT && place.home === DEFAULT) ? "" : `~${enc(ns)}/`;

/**
 * The address of a page below the UI's base, in the datacenter and, unless another is given, the namespace that is
 * looked at.
 */
export const address = (page, ns = place.ns) =>
  namespacePart(place.enabled ? ns : place.ns) + (place.dc ? `${enc(place.dc)}/${page}` : page || "./");

/**
 * A service as `name` if it is in the namespace that is looked at, and else as `namespace/name`; the API reads both.
 */
export const qualified = (name, ns) =>
  !place.ns || !ns || (ns === place.ns && !name.includes("/")) ? name : `${ns}/${name}`;

/** The name and the namespace of a service that is written in this way. */
export function unqualified(text) {
  const at = place.ns ? text.indexOf("/") : -1;
  return at < 0 ? [text, place.ns] : [text.slice(at + 1), text.slice(0, at)];
}

/** What a command needs to be about the namespace that is looked at, with a space before it. */
export const namespaceFlag = () => (namespacePart() ? ` -namespace=${place.ns.replace(/[^a-z0-9-]/g, "")}` : "");

/** Opens a page, given as for `address`. */
export const go = (page, ns = place.ns) => dispatchEvent(new CustomEvent("lictor-go", { detail: address(page, ns) }));

/**
 * Notes whether the page of `signal` has text that is not saved. One that was left already says nothing of the next.
 */
export const edited = (signal, state = true) => {
  if (!signal.aborted) place.unsaved = state;
};

/** Goes on from the page of `signal` once its work is done, unless the reader has left it meanwhile. */
export function goOn(signal, page) {
  if (signal.aborted) return;
  place.unsaved = false;
  go(page);
}

const withParameter = (path, parameter) => `${path}${path.includes("?") ? "&" : "?"}${parameter}`;

/** An API path for the datacenter that is looked at; the agent's own needs no word. */
export function inDatacenter(path) {
  if (!place.dc || place.dc === place.own) return path;
  return withParameter(path, `dc=${enc(place.dc)}`);
}

/** Paths about what all namespaces share, about the token itself, or with a namespace of their own. */
const SHARED =
  /^\/v1\/(namespace|snapshot|peering|operator\/|event\/|connect\/ca\/|agent\/(self|members|maintenance)|acl\/(token\/self|logout)|internal\/ui\/(load|check|metrics-proxy))|[?&]ns=/;

/** An API path for the namespace that is looked at. */
export const inNamespace = (path) =>
  !place.ns || SHARED.test(path) ? path : withParameter(path, `ns=${enc(place.ns)}`);
