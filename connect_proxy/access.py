"""Decides whether intentions and workload policies allow a caller."""

from typing import NamedTuple

from mesh.intentions import caller_of, decide
from mesh.naming import ServiceIdentity
from mesh.policies.authorization import Authorization
from mesh.policies.calls import Call, find_connection_denial, find_dry_run_denial, intention_result
from mesh.policies.conditions import SOURCE_IP
from mesh.policies.decision import INTENTIONS
from model.namespaces import qualified, stored
from model.structs.catalog import ServiceRef


class CallerIdentity(NamedTuple):
    """A caller as intentions and policies see it: a service of this cluster or of a peer."""

    identity: ServiceIdentity
    peer: str
    account: str = ""
    address: str = ""
    protocol: str | None = None
    """The protocol negotiated in the handshake, by which callers select a port."""

    def __str__(self) -> str:
        name = qualified(self.identity.service, self.identity.namespace)
        return f"{name} (peer {self.peer})" if self.peer else name

    @property
    def call(self) -> Call:
        """What policies may know about its connection."""
        local = ServiceRef(self.identity.service, stored(self.identity.namespace))
        return Call(local, self.account, self.identity.trust_domain if self.peer else "", {SOURCE_IP: self.address})


def is_allowed(source: CallerIdentity, authorization: Authorization) -> bool:
    """Return whether the service is exported to a caller's peer, if it has one, and the rules allow the caller.

    Rules that require a JWT never allow it: tokens are part of requests, which are not parsed here.
    """
    if source.peer and dict(authorization.peers).get(source.peer, "").lower() != source.identity.trust_domain:
        return False
    service, default_allow = ServiceRef(authorization.service, authorization.namespace), authorization.default_allow
    caller = caller_of(source.identity, authorization.has_namespaces, default_allow)
    allowed, rule = decide(authorization.rules, caller, service, default_allow, source.peer)
    if not authorization.policies:
        return allowed and not (rule is not None and rule.jwt)
    intentions = intention_result(rule, default_allow)
    return not find_connection_denial(authorization.policies, authorization.port, source.call, intentions)


def find_audit_denial(source: CallerIdentity, authorization: Authorization) -> str:
    """Return the reason for which intentions in audit mode, or policies in a dry run, would deny a caller, or ""."""
    if authorization.audit_rules is not None and not is_allowed(source, authorization.enforce_audited()):
        return INTENTIONS
    return (
        find_dry_run_denial(authorization.policies, authorization.port, source.call) if authorization.policies else ""
    )
