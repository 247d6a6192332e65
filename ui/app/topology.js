// Who calls a service and whom it calls. Each card has the traffic, and what intentions decide, and changes that.

import { call, follow } from "./api.js";
import { count, el, empty, link, plain, redrawn } from "./dom.js";
import { graph } from "./graph.js";
import { pageOf } from "./intention.js";
import { followRates } from "./metrics.js";
import {
  RANK,
  conditionOf,
  edgeKey,
  endLink,
  endOf,
  gist,
  isLocal,
  labelOf,
  levelSign,
  periodChoice,
  readPairs,
  strokeOf,
  verdictOf,
} from "./pairs.js";
import { enc, place, qualified } from "./place.js";
import { emptyOrHidden } from "./rights.js";
import { callsOf, poll, read, summary, tcpNote } from "./stats.js";
import { commandOf, whyButton } from "./why.js";

const LIMIT = 40;
// Where it is not a sidecar's registration that names an upstream, intentions alone tell that a call is possible.
const SOURCES = {
  "default-allow": "allowed by default",
  "routing-config": "routed to other services",
  "specific-intention": "allowed by an intention",
  "wildcard-intention": "allowed by an intention for all services",
};

export function topology(body, name, signal) {
  const note = el("div", { role: "status" }),
    picture = el("div", { class: "topology" }),
    answer = el("div"),
    caveat = el("span", { class: "soft" }),
    period = periodChoice("5m");
  const explain = (found) => {
    answer.replaceChildren(found);
    found.scrollIntoView({ block: "nearest" });
  };
  body.append(el("div", { class: "period" }, caveat, period), note, picture, answer);
  let configured,
    traffic = null,
    rates = new Map();

  const decide = async ({ source, destination, figures }, action) => {
    const passed = figures?.LastSeen ? callsOf(figures) - figures.Denied : 0;
    if (
      action === "deny" &&
      !confirm(
        `Deny all new connections from ${source} to ${destination}?${passed ? ` This would have denied ${count(passed, "call")} in the ${period.selectedOptions[0].text.toLowerCase()}.` : ""}`,
      )
    )
      return;
    try {
      await call("PUT", `/v1/connect/intentions/exact?source=${enc(source)}&destination=${enc(destination)}`, {
        body: JSON.stringify({ Action: action }),
      });
      note.replaceChildren(
        el("p", { class: "note good" }, `${source} → ${destination}: ${action === "allow" ? "allowed" : "denied"}.`),
      );
    } catch (error) {
      note.replaceChildren(el("p", { class: "note bad", role: "alert" }, error.message));
    }
  };
  const verdictButton = (end) => {
    const { source, destination, verdict } = end,
      next = verdict === "allowed" ? "deny" : "allow";
    if (!verdict)
      return el(
        "span",
        { class: "verdict observed", title: "These calls were observed; no upstream names them." },
        "observed",
      );
    if (verdict === "partly")
      return Object.assign(link(pageOf(source, destination), "HTTP rules"), { className: "verdict" });
    return el(
      "button",
      {
        type: "button",
        class: `verdict ${verdict}`,
        onclick: () => decide(end, next),
        "data-key": `${source} ${destination}`,
        "aria-label": `${source} to ${destination} is ${verdict}: ${next} it`,
        title: `Click to ${next}`,
      },
      verdict,
    );
  };
  const card = (end) => {
    const { row, level, health, reason, figures } = end;
    const facts = row
      ? [
          health,
          row.Datacenter && row.Datacenter !== (place.dc || place.own) && `in ${row.Datacenter}`,
          SOURCES[row.Source],
        ]
          .filter(Boolean)
          .join(" · ")
      : "";
    return el(
      "div",
      { class: `box ${level}` },
      el(
        "div",
        { class: "title", title: plain(labelOf(end.id)) },
        levelSign(level),
        endLink(end.id, "topology"),
        verdictButton(end),
      ),
      figures || traffic ? el("div", { class: "soft rate" }, summary(figures)) : null,
      el(
        "div",
        { class: "foot soft" },
        el("span", {}, facts),
        isLocal(end.id) ? whyButton(end.source, end.destination, explain, signal) : null,
      ),
      reason ? el("div", { class: "soft gist", title: plain(reason) }, gist(reason)) : null,
    );
  };

  /** The services on the `far` side of the calls, configured or observed; those with problems first. */
  const endsOf = (rows, far, near) => {
    const known = new Map((rows || []).map((row) => [qualified(row.Name, row.Namespace), row]));
    const observed = new Map(
      (traffic?.pairs || []).filter((pair) => endOf(pair, near) === name).map((pair) => [endOf(pair, far), pair]),
    );
    return [...new Set([...known.keys(), ...observed.keys()])]
      .sort()
      .map((id) => {
        const row = known.get(id),
          [source, destination] = far === "Source" ? [id, name] : [name, id],
          figures = observed.get(id) || rates.get(edgeKey(source, destination));
        return {
          id,
          row,
          source,
          destination,
          figures,
          verdict: row ? verdictOf(row.Intention) : "",
          ...conditionOf(row, far === "Source" ? null : figures),
        };
      })
      .sort((a, b) => Number(b.verdict === "denied") - Number(a.verdict === "denied") || RANK[a.level] - RANK[b.level]);
  };
  const draw = () => {
    if (configured === undefined) return;
    const callers = endsOf(configured?.Downstreams, "Source", "Destination"),
      upstreams = endsOf(configured?.Upstreams, "Destination", "Source"),
      own = traffic?.own;
    if (!callers.length && !upstreams.length) {
      picture.replaceChildren(
        emptyOrHidden(
          ["service", "node"],
          "callers and upstreams",
          "No callers or upstreams yet. This page shows services that call each other, or whose sidecars have upstreams.",
        ),
      );
      return;
    }
    const { silent } = conditionOf(null, own),
      edges = [];
    const middle = el(
      "div",
      { class: "box own" },
      el("strong", { title: plain(name) }, name),
      el("div", { class: "soft" }, configured?.Protocol || "tcp"),
      callsOf(own)
        ? el(
            "div",
            { class: "soft totals" },
            summary(own).filter((part) => part !== " · "),
          )
        : null,
      silent ? el("div", { class: "soft" }, silent) : null,
    );
    const column = (title, ends, link) => [
      el("h2", {}, title, ends.length > LIMIT ? ` (${LIMIT} of ${ends.length})` : ""),
      ends.length
        ? ends.slice(0, LIMIT).map((end) => {
            const box = card(end);
            edges.push({ ...link(box), ...strokeOf(end.figures, end.verdict) });
            return box;
          })
        : empty("None."),
    ];
    const columns = [
      column("Callers", callers, (from) => ({ from, to: middle })),
      [middle],
      column("Upstreams", upstreams, (to) => ({ from: middle, to })),
    ];
    const refused = [...callers, ...upstreams].filter((end) => end.verdict && end.verdict !== "allowed");
    redrawn(picture, () =>
      picture.replaceChildren(
        graph(columns, edges),
        tcpNote([...callers, ...upstreams].map((end) => end.figures)),
        refused.length
          ? el(
              "section",
              {},
              el("h2", {}, "Find out why on the command line"),
              refused.slice(0, 5).map((end) => commandOf(end.source, end.destination)),
            )
          : "",
      ),
    );
  };

  follow(
    `/v1/internal/ui/service-topology/${enc(name)}?kind=&reasons`,
    signal,
    (found) => {
      configured = found;
      draw();
    },
    { into: picture, what: "the callers and upstreams" },
  );
  followRates(name, signal, (found) => {
    rates = found;
    draw();
  });
  period.addEventListener(
    "input",
    poll(
      signal,
      async () => {
        const [pairs, services] = await Promise.all([
          readPairs(period.value, `&by=pair&service=${enc(name)}`, signal),
          read(`services?since=${period.value}&service=${enc(name)}`, signal),
        ]);
        return { ...pairs, own: services?.[0] };
      },
      (found, why) => {
        caveat.textContent = why || found.caveat;
        if (found || traffic) {
          traffic = found;
          draw();
        }
      },
    ),
  );
}
