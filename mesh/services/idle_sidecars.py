"""The output of a sidecar's check while nobody has started the proxy, for agents and for `explain`."""

import re

_OUTPUT = re.compile(r"No proxy runs for \S+\. Start one: .*? \((.*)\)", re.DOTALL)


def add_advice(service_id: str, output: str) -> str:
    """Return a check's output that begins with what is missing, and how to start it."""
    return f"No proxy runs for {service_id}. Start one: lictor connect envoy -sidecar-for={service_id} ({output})"


def remove_advice(output: str) -> str:
    """Return the output without what `add_advice` has added, where the advice stands elsewhere."""
    match = _OUTPUT.fullmatch(output)
    return match[1] if match is not None else output
