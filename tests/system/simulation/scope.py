"""How a request says which namespace it is about."""

import uuid
from typing import NamedTuple

from tests.system.simulation.interfaces import Request
from tests.system.simulation.model import State

NAMING = ("parameter", "header", "token")
DENIED = (400, 403)
"""The statuses for a namespace while they are disabled, and for an unknown token."""


class Scope(NamedTuple):
    """A namespace, and which of `NAMING` names it; DNS always has it in the name. "" is `default`, and is not named."""

    namespace: str = ""
    by: str = "parameter"

    @property
    def secret(self) -> str:
        """The secret of the namespace's token."""
        return str(uuid.UUID(bytes=self.namespace.encode().ljust(16, b"\1")))

    def apply(self, request: Request) -> Request:
        """Return a request that is about the namespace."""
        if request.method == "DNS":
            return request._replace(target=request.target.replace(".consul", f".{self.namespace}.ns.consul"))
        if self.by == "parameter":
            return request.with_parameters(f"ns={self.namespace}")
        header = ("X-Consul-Token", self.secret) if self.by == "token" else ("X-Consul-Namespace", self.namespace)
        return request._replace(headers=(*request.headers, header))

    def is_open(self, state: State) -> bool:
        """Return whether a request is accepted. A token stops working when the deletion of its namespace begins."""
        if self.by == "token":
            return "token" in state.within(self.namespace).acl and not state.is_marked(self.namespace)
        return not self.namespace or bool(state.definitions)
