// The namespace that is looked at: that of the token at first, and the switcher that chooses another.

import { json } from "./api.js";
import { el, link } from "./dom.js";
import { openChooser } from "./palette.js";
import { DEFAULT, go, place } from "./place.js";

const button = document.getElementById("namespace"),
  note = document.getElementById("scope");
/** The namespaces that the token may see; null until they are known. @type {any[] | null} */
let known = null;
/** The namespace for whose sake they were last read again. */
let missed = "";

/** Looks up the namespace of the token. */
export async function findHome() {
  const own = await json("GET", "/v1/acl/token/self").catch(() => null);
  if (own?.Namespace) place.enabled = true;
  if (own) place.home = own.Namespace || DEFAULT;
}

/** Takes note of the namespaces that there are; without `rows` it reads them. */
export async function updateNamespaces(rows = undefined) {
  known = rows || (await json("GET", "/v1/namespaces").catch(() => null));
  if (known?.some((row) => row.CreateIndex)) {
    place.enabled = true;
    place.ns ||= place.home;
  }
  showScope();
}

/** Shows which namespace is looked at, where there is a choice, and says so if it cannot be used. */
export function showScope() {
  const row = known?.find((one) => one.Name === place.ns),
    isElsewhere = Boolean(place.ns) && place.ns !== DEFAULT;
  if (isElsewhere && known && !row && missed !== place.ns) {
    // It may have been made since.
    missed = place.ns;
    known = null;
    updateNamespaces();
  }
  button.hidden = !isElsewhere && !known?.some((one) => one.Name !== DEFAULT);
  button.replaceChildren(el("span", { class: "soft" }, "Namespace"), " ", el("strong", {}, place.ns || DEFAULT));
  const flaw =
    !isElsewhere || !known
      ? ""
      : row?.DeletedAt
        ? "is being deleted"
        : row || place.ns === place.home
          ? ""
          : "does not exist, or your token may not see it";
  note.hidden = !flaw;
  note.replaceChildren(
    el(
      "span",
      {},
      "The namespace ",
      el("strong", {}, place.ns),
      ` ${flaw}. `,
      link("namespaces", "Show all namespaces"),
    ),
  );
}

/** Lets the reader choose a namespace. It opens the same section there, as what is shown now may not exist in it. */
export async function openSwitcher() {
  const current = /** @type {HTMLElement} */ (document.querySelector(".bar nav a[aria-current]"));
  const page = !current || current.dataset.page === "namespaces" ? "overview" : current.dataset.page;
  const items = () =>
    [...new Set([place.home, ...(known || []).filter((row) => !row.DeletedAt).map((row) => row.Name)])].map((name) => ({
      name,
      kind: name === place.ns ? "current" : "",
      run: () => go(page, name),
    }));
  const show = openChooser("Switch namespace", "Name of a namespace", items());
  await updateNamespaces();
  show(items());
}

button.addEventListener("click", openSwitcher);
