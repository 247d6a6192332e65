"""Which queries of a built-in proxy are made with its own token instead of its registration's. Pure.

Consul's built-in proxy finds its upstreams with its own token, and that of releases before 0.9 with the registration's.
The own one is used where it sees more, so that the proxies of both keep working.
"""

from typing import Any, NamedTuple

from mesh.snapshot.dependencies import Chain, Dependency, Endpoints, QueryResult
from model.acl.authorizer import Authorizer


class OwnToken(NamedTuple):
    """The token of a running proxy, its permissions, and those of the token that has registered the proxy."""

    secret: str
    authorizer: Authorizer
    of_registration: Authorizer

    def sees_more(self, dependency: Dependency[Any], datacenter: str) -> bool:
        """Return whether the proxy's token gets a fuller reply than the registration's."""
        own, other = self.authorizer.within(dependency.namespace), self.of_registration.within(dependency.namespace)
        if isinstance(dependency, Chain | Endpoints):
            if not own.service_read(dependency.service):
                return False
            if not other.service_read(dependency.service):
                return True
            return isinstance(dependency, Endpoints) and _reads_nodes(own) and not _reads_nodes(other)
        if isinstance(dependency, QueryResult) or dependency.is_common(datacenter):
            return _reads_catalog(own) and not _reads_catalog(other)
        return False


def _reads_nodes(authorizer: Authorizer) -> bool:
    return authorizer.allowed_every("node", "read")


def _reads_catalog(authorizer: Authorizer) -> bool:
    return _reads_nodes(authorizer) and authorizer.allowed_every("service", "read")
