// Requests to a service as they come, told by the Envoys beside its instances: `lictor connect tap` as a table.

import { json } from "./api.js";
import { clock, command, count, el, empty, link, plain, quoted, serviceLink, state } from "./dom.js";
import { DEFAULT, enc, inNamespace, namespaceFlag, place, qualified } from "./place.js";
import { pausable, readLines } from "./stream.js";

const LIMIT = 500,
  PAUSE_MS = 400,
  RETRY_MS = 5000,
  METHODS = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE"];
const COLUMNS = ["Time", "Source", "Request", "Status", "Duration"];

const verdict = (status) => (status >= 500 || !status ? "critical" : status >= 400 ? "warning" : "passing");
const milliseconds = (value) => `${value.toFixed(value < 10 ? 1 : 0)} ms`;

function row(one) {
  const time = new Date(one.Time * 1000),
    text = `${clock(time)}.${String(time.getMilliseconds()).padStart(3, "0")}`;
  return el(
    "tr",
    {},
    el("td", {}, el("time", { class: "soft number", datetime: time.toISOString(), title: time.toISOString() }, text)),
    el(
      "td",
      {},
      one.Source
        ? serviceLink(qualified(one.Source, one.SourceNamespace || DEFAULT))
        : el("span", { class: "soft" }, "unknown"),
    ),
    el(
      "td",
      { title: `at ${plain(one.Proxy)}` },
      el("b", { class: "method" }, one.Method),
      " ",
      el("code", {}, one.Path),
    ),
    el("td", {}, state(verdict(one.Status), String(one.Status || "closed"))),
    el("td", { class: "number" }, milliseconds(one.Milliseconds)),
  );
}

/** Why there is nothing to see here, and what to do: the agent sees the requests of its own Envoys only. */
async function advice(error, name) {
  if (error.status === 403)
    return ["To see requests, your token needs ", el("code", {}, `service "${name}" { policy = "write" }`), "."];
  if (/protocol is tcp/.test(error.message)) {
    return [
      `Requests are visible for HTTP services only, and the protocol of ${name} is tcp. `,
      link(`config/service-defaults/${enc(name)}`, "Change the protocol to http"),
      " if the service speaks HTTP.",
    ];
  }
  if (error.status !== 404) return [error.message];
  const [proxies, agent] = await Promise.all([
    json("GET", `/v1/health/connect/${enc(name)}`).catch(() => []),
    json("GET", "/v1/agent/self").catch(() => null),
  ]);
  const sidecars = proxies.filter((one) => one.Service.Proxy?.DestinationServiceID),
    own = place.dc === place.own ? agent?.Config.NodeName : "";
  const here = sidecars.find((one) => one.Node.Node === own),
    elsewhere = [...new Map(sidecars.map((one) => [one.Node.Node, one.Node.Address]))].filter(([node]) => node !== own);
  if (here)
    return [
      "Only Envoy can show requests, and no Envoy of this service is connected to this agent. Start one:",
      command(`lictor connect envoy${namespaceFlag()} -sidecar-for=${quoted(here.Service.Proxy.DestinationServiceID)}`),
    ];
  if (!elsewhere.length)
    return [
      "This service has no sidecar proxy. Register it with one, and start Envoy:",
      command(`lictor connect envoy${namespaceFlag()} -sidecar-for=${quoted(name)}`),
    ];
  return [
    "The Envoys of this service run on other hosts. Show their requests there:",
    elsewhere
      .slice(0, 5)
      .map(([, address]) => command(`lictor connect tap${namespaceFlag()} -http-addr=${address}:8500 ${quoted(name)}`)),
  ];
}

/** @param {HTMLElement} body @param {string} name @param {AbortSignal} signal */
export function requests(body, name, signal) {
  const asked = new URLSearchParams(location.search),
    field = (key, label, more) =>
      el("input", { "aria-label": label, placeholder: label, value: asked.get(key) || "", name: key, ...more });
  const method = el(
    "select",
    { "aria-label": "Method", name: "method" },
    el("option", { value: "" }, "any method"),
    METHODS.map((one) => el("option", { value: one, selected: asked.get("method") === one }, one)),
  );
  const kinds = el(
    "datalist",
    { id: "statuses" },
    ["2xx", "3xx", "4xx", "5xx"].map((value) => el("option", { value })),
  );
  const controls = [
    field("path", "Path prefix /…", { type: "search" }),
    field("source", "Source service"),
    method,
    field("status", "Status 5xx", { list: "statuses", class: "narrow" }),
    field("slower-than", "Slower than 100ms", { class: "narrow" }),
  ];
  const said = el("div", { role: "status" }),
    total = el("p", { class: "soft" }),
    rows = el("tbody");
  const table = el(
    "div",
    { class: "scroll", tabIndex: 0, role: "region", "aria-label": "Requests", hidden: true },
    el(
      "table",
      { class: "requests" },
      el(
        "thead",
        {},
        el(
          "tr",
          {},
          COLUMNS.map((one) => el("th", { scope: "col", class: one === "Duration" ? "number" : "" }, one)),
        ),
      ),
      rows,
    ),
  );
  let running = new AbortController(),
    timer = 0,
    seen = 0,
    failed = 0,
    slowest = 0,
    leftOut = 0;
  const times = new WeakMap(),
    instead = command(`lictor connect tap${namespaceFlag()} ${quoted(name)}`);

  const add = (lines) => {
    const told = lines.map((line) => JSON.parse(line)),
      found = told.filter((one) => one.Method !== undefined);
    for (const one of told) {
      if (one.Error) said.replaceChildren(el("p", { class: "note bad" }, one.Error));
      leftOut += one.LeftOut || 0;
    }
    if (!found.length) return;
    seen += found.length;
    failed += found.filter((one) => verdict(one.Status) === "critical").length;
    slowest = Math.max(slowest, ...found.map((one) => one.Milliseconds));
    // Each Envoy tells in its own time, so what is older than what stands there already comes below it.
    for (const one of found.slice(-LIMIT).sort((a, b) => a.Time - b.Time)) {
      let before = rows.firstElementChild;
      while (before && times.get(before) > one.Time) before = before.nextElementSibling;
      const added = row(one);
      times.set(added, one.Time);
      rows.insertBefore(added, before);
    }
    while (rows.children.length > LIMIT) rows.lastElementChild.remove();
    table.hidden = false;
    said.replaceChildren();
    total.textContent = `${count(seen, "request")}, ${Math.round((100 * failed) / seen)}% failed, slowest ${milliseconds(slowest)}.${leftOut ? ` ${leftOut.toLocaleString()} more were skipped, because they arrived too fast.` : ""}`;
  };
  const [hold, take] = pausable(LIMIT, add);

  const read = async () => {
    running.abort();
    running = new AbortController();
    const own = AbortSignal.any([signal, running.signal]);
    const wanted = new URLSearchParams(
      controls.filter((one) => one.value.trim()).map((one) => [one.name, one.value.trim()]),
    ).toString();
    history.replaceState(history.state, "", location.pathname + (wanted && `?${wanted}`));
    rows.replaceChildren();
    total.textContent = "";
    table.hidden = true;
    instead.hidden = false;
    seen = failed = slowest = leftOut = 0;
    const waiting = empty(`Waiting for the next request to ${name}…`);
    while (!own.aborted) {
      try {
        if (place.dc !== place.own) throw Object.assign(new Error(), { status: 404 });
        await readLines(inNamespace(`/v1/agent/connect/tap/${enc(name)}?${wanted}`), own, take, (why) => {
          said.replaceChildren(why ? el("p", { class: "note bad" }, why) : rows.firstChild ? "" : waiting);
          instead.hidden = false;
        });
      } catch (error) {
        const words = await advice(error, name);
        if (own.aborted) return;
        said.replaceChildren(empty(words));
        instead.hidden = true;
        if (error.status === 403) return;
      }
      await new Promise((done) => setTimeout(done, RETRY_MS)); // An Envoy may come meanwhile.
    }
  };
  for (const control of controls)
    control.addEventListener("input", () => {
      clearTimeout(timer);
      timer = setTimeout(read, PAUSE_MS);
    });
  signal.addEventListener("abort", () => clearTimeout(timer));
  body.append(el("div", { class: "filters" }, controls, kinds, hold), total, said, table, instead);
  read();
}
