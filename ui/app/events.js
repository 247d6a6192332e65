// User events: what this agent has seen, and sending one.

import { call } from "./api.js";
import { command, el, notice, plain } from "./dom.js";
import { listing } from "./listing.js";
import { enc } from "./place.js";
import { needs } from "./rights.js";

const payload = (text) => {
  try {
    return plain(new TextDecoder().decode(Uint8Array.from(atob(text || ""), (c) => c.charCodeAt(0))));
  } catch {
    return "";
  }
};

export function events(main, parts, signal) {
  const [note, say] = notice(),
    name = el("input", { required: true, placeholder: "deploy" }),
    words = el("input", { placeholder: "up to 400 bytes" }),
    service = el("input", { placeholder: "all nodes" });
  const send = el("button", { class: "main" }, "Send event");
  const fire = async (event) => {
    event.preventDefault();
    try {
      await call(
        "PUT",
        `/v1/event/fire/${enc(name.value.trim())}${service.value ? `?service=${enc(service.value)}` : ""}`,
        { body: words.value },
      );
      say("Sent. It reaches the agents within seconds.", "good");
    } catch (error) {
      say(error.message, "bad");
    }
  };
  main.append(
    el("h1", {}, "Events"),
    el("p", { class: "lead" }, "Events are sent to all agents by gossip, and watches can react to them."),
    note,
    el(
      "form",
      { class: "stack three", onsubmit: fire },
      el("label", {}, "Name", name),
      el("label", {}, "Payload", words),
      el("label", {}, "Only nodes with the service", service),
      el("div", { class: "actions" }, send),
    ),
    listing({
      path: "/v1/event/list",
      signal,
      reads: ["event"],
      noun: "event",
      from: (found) => [...(found || [])].reverse(),
      told: (one) => [one.Name, payload(one.Payload)],
      nothing: "No events since this agent started.",
      row: (one) =>
        el(
          "li",
          {},
          el("span", { class: "name" }, one.Name),
          el("code", {}, payload(one.Payload)),
          one.ServiceFilter ? el("span", { class: "tag" }, `nodes with ${one.ServiceFilter}`) : null,
          el("span", { class: "soft number" }, `time ${one.LTime}`),
        ),
    }),
    command("lictor event -name=deploy v2"),
  );
  needs(send, "event", "write", "");
}
