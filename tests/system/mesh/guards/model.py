"""Says which calls may pass. It imports nothing of lictor.

Sources: Consul's documentation of intentions, Istio's of AuthorizationPolicy and RequestAuthentication, SPIFFE's rule
that a CA vouches for its own trust domain, and "How a call is decided" in `docs/mesh-authorization.md`.
"""

from dataclasses import dataclass, field
from typing import NamedTuple


class Source(NamedTuple):
    """A calling service, or the source of an intention."""

    name: str
    namespace: str = "default"
    peer: str = ""


class Token(NamedTuple):
    issuer: str
    role: str
    is_forged: bool = False


class Call(NamedTuple):
    """A request, which at a TCP port is only bytes. `alias` is a further, local name in a peer's certificate."""

    source: Source
    destination: str
    path: str = "/"
    header_token: Token | None = None
    query_token: Token | None = None
    alias: str = ""

    @property
    def tokens(self):
        return [token for token in (self.header_token, self.query_token) if token is not None]


class Policy(NamedTuple):
    """A policy with one rule; each field that is set is a condition."""

    action: str
    source: Source | None = None
    namespace: str = ""
    path: str = ""
    issuer: str = ""
    role: str = ""


@dataclass
class Service:
    """An intention is "allow", "deny", or its permissions: pairs of an action and the prefix of a path."""

    protocol: str = "tcp"
    intentions: dict = field(default_factory=dict)
    policies: set = field(default_factory=set)
    verifies_tokens: bool = False
    asks_authorizer: bool = False
    is_exported: bool = True


@dataclass
class World:
    """`services` also has the destination `*`."""

    services: dict
    default_allow: bool
    has_namespaces: bool = False

    def allows(self, call):
        service = self.services[call.destination]
        if call.source.peer and not service.is_exported:
            return False
        tokens = call.tokens if service.verifies_tokens else []
        if any(token.is_forged for token in tokens) or (service.asks_authorizer and call.path == "/secret"):
            return False
        matching = {policy.action for policy in service.policies if _matches(policy, service, call, tokens)}
        if "deny" in matching:
            return False
        destination, source, intention = self._find_intention(call)
        action = intention
        if isinstance(intention, tuple):
            action = next((action for action, prefix in intention if call.path.startswith(prefix)), None)
        if not any(policy.action == "allow" for policy in service.policies):
            return action == "allow" if action else self.default_allow
        if intention == "deny" and destination != "*":
            return False
        return "allow" in matching or (action == "allow" and source.name != "*")

    def requires(self, call):
        """Return whether a call has to pass. One with several names or tokens may be refused."""
        has_several_tokens = len(call.tokens) > 1 and self.services[call.destination].verifies_tokens
        return self.allows(call) and not (call.alias or has_several_tokens)

    def _find_intention(self, call):
        sources = call.source, call.source._replace(name="*"), call.source._replace(name="*", namespace="*")
        for destination in (call.destination, "*"):
            for source in sources:
                if intention := self.services[destination].intentions.get(source):
                    return destination, source, intention
        return None, None, None


def _matches(policy, service, call, tokens):
    if policy.source and policy.source != call.source:
        return False
    if policy.namespace and (call.source.peer or call.source.namespace != policy.namespace):
        return False
    if service.protocol == "tcp":  # A rule about requests allows nothing, and denies by its other conditions.
        return policy.action == "deny" or not (policy.path or policy.issuer or policy.role)
    if policy.path not in ("", call.path):
        return False
    fitting = (policy.issuer in ("", token.issuer) and policy.role in ("", token.role) for token in tokens)
    return not (policy.issuer or policy.role) or any(fitting)
