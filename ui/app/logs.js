// The log of the agent that serves this page, as it is written.

import { command, el, notice, plain } from "./dom.js";
import { pausable, readLines } from "./stream.js";

const LIMIT = 2000,
  LEVELS = ["trace", "debug", "info", "warn", "error"];
const LINE = /^(\S+) \[(\w+)\] *(.*)$/s;

export function logs(main, parts, signal) {
  const [note, say] = notice(),
    level = el(
      "select",
      { "aria-label": "Level" },
      LEVELS.map((one) => el("option", { value: one, selected: one === "info" }, `${one} and above`)),
    );
  const search = el("input", { type: "search", "aria-label": "Search the log", placeholder: "Filter lines…" });
  const list = el("div", { class: "log", tabIndex: 0, role: "log", "aria-label": "Log lines" });
  let running = new AbortController();
  const fits = (row) => !search.value || row.textContent.toLowerCase().includes(search.value.toLowerCase());
  const add = (lines) => {
    const atEnd = list.scrollHeight - list.scrollTop - list.clientHeight < 40;
    list.append(
      ...lines.map((text) => {
        const [, time, kind, words] = LINE.exec(text) || ["", "", "", text];
        const row = el(
          "div",
          { class: kind.toLowerCase() },
          el("time", {}, time.slice(11, 23)),
          el("b", {}, kind),
          el("span", {}, plain(words)),
        );
        row.hidden = !fits(row);
        return row;
      }),
    );
    while (list.children.length > LIMIT) list.firstElementChild.remove();
    if (atEnd) list.scrollTop = list.scrollHeight;
  };
  const [hold, take] = pausable(LIMIT, add);
  const read = async () => {
    running.abort();
    running = new AbortController();
    const own = AbortSignal.any([signal, running.signal]);
    list.replaceChildren();
    try {
      await readLines(`/v1/agent/monitor?loglevel=${level.value}`, own, take, (why) => say(why, "bad"));
    } catch (error) {
      say(
        error.status === 403 ? 'To see the log, your token needs agent "…" { policy = "read" }.' : error.message,
        "bad",
      );
    }
  };
  level.addEventListener("change", read);
  search.addEventListener("input", () => {
    for (const row of list.children) row.hidden = !fits(row);
  });
  main.append(
    el("h1", {}, "Logs"),
    el("p", { class: "lead" }, "New lines of this agent's log."),
    note,
    el("div", { class: "filters" }, search, level, hold),
    list,
    command("lictor monitor -log-level=debug"),
  );
  read();
}
