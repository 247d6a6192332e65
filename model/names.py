"""Names as values: the form in which tables, indexes and topics hold the name of a service, a node or an entry.

Structs keep a name as it was spelled, since replies, certificates and ACL rules need that spelling. The catalog finds
it regardless of case, so `ServiceName("Web") == ServiceName("web")`.

The folding types exist for the type checker, which rejects a bare string where one of them is expected. At run time
each is `str.lower` and returns a plain string: one registration folds some thirty names, and instances of a class
would take several times as long to make, and more memory. So they cannot be used with `isinstance` or `|`.
"""

from collections.abc import Collection
from typing import TYPE_CHECKING, NamedTuple, Self

from model.namespaces import Stored

if TYPE_CHECKING:

    class _Folded(str):
        def __new__(cls, name: str, /) -> Self: ...

    class ServiceName(_Folded):
        """The name of a service, regardless of case. The IDs of its instances and checks are case-sensitive."""

    class NodeName(_Folded):
        """The name of a node, regardless of case."""

    class AclName(_Folded):
        """The name of a policy, a role or an auth method, regardless of case."""

else:
    ServiceName = NodeName = AclName = str.lower

SERVERS_SERVICE = "consul"
"""The name of the servers' own service."""
VIRTUAL_IPV6_PREFIX = bytes.fromhex("fd6c6963746f") + bytes(6)
"""fd6c:6963:746f::/96. Followed by a virtual IPv4 address, it is that service's address for the balancer in IPv6."""


class EntryKey(NamedTuple):
    """Identifies a configuration entry. The log treats `Web` and `web` as two; endpoints find the stored spelling."""

    kind: str
    name: str
    namespace: Stored = ""

    def __str__(self) -> str:
        """Return `KIND/NAME`, and outside `default` `KIND/NAMESPACE/NAME`."""
        return f"{self.kind}/{self.namespace}/{self.name}" if self.namespace else f"{self.kind}/{self.name}"


def find_spelling(name: str, known: Collection[str]) -> str:
    """Return a name as `known` spells it, ignoring case; an unknown one is returned unchanged."""
    if name in known:
        return name
    folded = name.lower()
    return min((other for other in known if other.lower() == folded), default=name)
