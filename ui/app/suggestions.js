// The intentions that observed calls need, as `lictor intention suggest` finds them, to review and to create.

import { call } from "./api.js";
import { count, el, fill, loading, notice, reason } from "./dom.js";
import { endOf, labelOf } from "./pairs.js";
import { DEFAULT, enc, qualified } from "./place.js";
import { silentProxies } from "./problems.js";
import { callsText, readUsage } from "./usage.js";

const OF_PEER = "The caller is in a peer: create this one with lictor intention suggest.";

/** The calls that lack an intention: with the `path` and `body` that create it, or the `obstacle` to that. */
async function readSuggestions(signal) {
  const response = await call("GET", "/v1/traffic/suggested-intentions?since=24h", { signal });
  return (await response.json()).flatMap(({ Entry: entry, Calls: calls }) =>
    calls
      .filter((pair) => pair.Verdict !== "kept")
      .map((pair) => {
        const name = ["Source", "Destination"].map((side) => labelOf(endOf(pair, side))).join(" → ");
        if (pair.Verdict !== "added" || pair.SourcePeer)
          return { name, pair, obstacle: pair.Verdict === "added" ? OF_PEER : pair.Reason };
        const { Action, Permissions, Description } = entry.Sources.find(
          (one) =>
            one.Name === pair.Source &&
            !one.Peer &&
            !one.SamenessGroup &&
            (one.Namespace || entry.Namespace || DEFAULT) === (pair.SourceNamespace || DEFAULT),
        );
        const [source, destination] = ["Source", "Destination"].map((side) =>
          enc(qualified(pair[side], pair[`${side}Namespace`])),
        );
        const path = `/v1/connect/intentions/exact?source=${source}&destination=${destination}`;
        return { name, pair, path, body: JSON.stringify({ Action, Permissions, Description }) };
      }),
  );
}

/** A card that lists the suggestions, and creates those that are checked. */
export function suggestions(signal) {
  const [outcome, say] = notice(),
    content = el("div", { class: "stack" }),
    card = el("section", { class: "card suggestions" }, el("h2", {}, "Suggested intentions"), outcome, content),
    close = el("button", { type: "button", onclick: () => card.remove() }, "Close"),
    create = el("button", { type: "button", class: "main", onclick: () => createChosen() }),
    declined = new Set();
  let offered = [];
  const chosen = () => offered.filter((one) => !declined.has(one.path));
  const showCount = () => {
    create.textContent = `Create ${count(chosen().length, "intention")}`;
    create.disabled = !chosen().length;
  };
  const row = ({ name, pair, path }) => {
    const onchange = ({ target }) => {
      if (target.checked) declined.delete(path);
      else declined.add(path);
      showCount();
    };
    return el(
      "li",
      {},
      el("label", { class: "name" }, el("input", { type: "checkbox", checked: !declined.has(path), onchange }), name),
      el("span", { class: "number soft calls" }, callsText(pair)),
      reason(pair.Reason),
    );
  };
  const listOf = (rows, make, label) => {
    const list = el("ul", { class: "rows inner", tabIndex: 0, "aria-label": label });
    fill(list, rows, make);
    return list;
  };
  const draw = async () => {
    const [found, usage] = await Promise.all([readSuggestions(signal), readUsage(signal)]);
    offered = found.filter((one) => one.path);
    const omitted = found.filter((one) => !one.path),
      silent = silentProxies(usage.silent);
    showCount();
    content.replaceChildren(
      el(
        "p",
        { class: "soft" },
        offered.length
          ? "These calls rely on the default or on a wildcard. Review them: an observed call may be an unwanted one. "
          : "Nothing to suggest. ",
        usage.caveat,
        silent && ` ${silent.text}, so calls may be missing.`,
      ),
      offered.length ? listOf(offered, row, "Suggestions") : "",
      omitted.length
        ? el(
            "details",
            {},
            el("summary", {}, `${count(omitted.length, "pair")} left out`),
            listOf(
              omitted,
              (one) => el("li", {}, el("span", { class: "name" }, one.name), reason(one.obstacle)),
              "Left out",
            ),
          )
        : "",
      el("p", { class: "actions" }, offered.length ? create : null, close),
    );
  };
  const show = () =>
    draw().catch((error) =>
      content.replaceChildren(el("p", { class: "note bad", role: "alert" }, error.message), el("p", {}, close)),
    );
  async function createChosen() {
    const wanted = new Map(chosen().map((one) => [one.path, one.body]));
    let created = 0;
    content.inert = true;
    try {
      // What is no longer suggested could replace an intention that was written meanwhile.
      for (const { path, body } of await readSuggestions(signal)) {
        if (!path || wanted.get(path) !== body) continue;
        await call("PUT", path, { body, signal });
        created += 1;
        say(`Created ${created} of ${count(wanted.size, "intention")}.`, "good");
      }
      if (created < wanted.size)
        say(`Created ${created} of ${count(wanted.size, "intention")}. The others are no longer suggested.`, "warn");
    } catch (error) {
      say(`Created ${created} of ${count(wanted.size, "intention")}: ${error.message}`, "bad");
    }
    await show();
    content.inert = false;
  }
  loading(content, "the suggestions");
  show();
  return card;
}
