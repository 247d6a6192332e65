"""Determines which single-instance faults callers avoid by retrying elsewhere (`mesh.snapshot.redelivery`)."""

from collections.abc import Sequence
from typing import Literal, NamedTuple

from mesh.chains import L7_PROTOCOLS, UDP
from mesh.explain.facts import CallPath, ProxyState
from mesh.explain.findings import Findings, Level
from model.structs.catalog import ServiceRef

_PROXY_FAULTS = frozenset(("proxy-not-running", "proxy-stalled", "port-unreachable"))
"""Faults that prevent any connection to the instance's proxy."""


class InstanceFindings(Findings):
    """The findings about one instance, and what is known of its proxy."""

    state = ProxyState()
    has_one_port = False
    """Whether the proxy can determine a connection's destination before the handshake."""

    @property
    def is_proxy_down(self) -> bool:
        """Whether calls fail before they reach its proxy."""
        return any(item.level == Level.FAULT and item.kind in _PROXY_FAULTS for item in self)

    @property
    def is_service_down(self) -> bool:
        """Whether its proxy works, but cannot connect to the service."""
        return {item.kind for item in self if item.level == Level.FAULT} == {"service-not-listening"}


class Redelivery(NamedTuple):
    """The calls on a path; `sent` is the protocol that callers use, `received` the one that the called side expects."""

    way: CallPath
    sent: str
    received: str

    def skips(self, instance: InstanceFindings) -> Literal["always", "mostly", ""]:
        """Return how reliably callers detect that a call did not reach an instance; "" if never, or if it did."""
        if not self.way.redelivers:
            return ""
        if instance.is_proxy_down:
            return "always"
        if not instance.is_service_down or not instance.state.redelivers or self.received == UDP:
            return ""
        if self.received in L7_PROTOCOLS and not instance.state.carries_bytes:
            return "always" if self.sent in L7_PROTOCOLS else ""
        if not instance.has_one_port:
            return ""
        return "always" if instance.state.carries_bytes and self.way.carries_bytes else "mostly"

    def report(self, skipped: Sequence[InstanceFindings], service: ServiceRef, findings: Findings) -> None:
        """Report the faults of instances that callers work around, as warnings."""
        for instance in skipped:
            faults = [item for item in instance if item.level == Level.FAULT]
            findings.merge(Findings(item._replace(level=Level.WARNING) for item in faults))
        if any(self.skips(instance) == "mostly" for instance in skipped):
            text = f"Connections that do not reach {service} are retried elsewhere, but some are lost"
            findings.add(Level.PARTIAL, "mostly-redelivered", text)
        else:
            findings.note("redelivered", f"Calls that do not reach {service} are retried elsewhere")
