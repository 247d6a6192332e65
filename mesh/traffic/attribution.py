"""Finds the pair of services that an observation of a proxy is about.

One end is always a service of the proxy itself. The other is a cluster that the proxy was given, or a certificate of a
trust domain that it knows; anything else is not believed.
"""

from collections.abc import Sequence

from mesh import naming
from mesh.intentions import PLAIN_CALLERS, WILDCARD
from mesh.snapshot.parts import Cluster, Snapshot
from mesh.traffic.observations import MAX_OBSERVATIONS, Observation
from mesh.traffic.reports import MAX_NAME, Detail, Pair, Party
from model.kinds import ServiceKind
from model.namespaces import stored
from model.structs.catalog import ServiceRef

_Series = tuple[bool, str, str, tuple[str, ...]]


class Attribution:
    """Attributes the observations of one proxy. A cluster's last calls still count after it was removed."""

    __slots__ = ("_known",)

    def __init__(self) -> None:
        self._known: dict[_Series, tuple[Pair, Detail]] = {}

    def find(self, snapshot: Snapshot, observations: Sequence[Observation]) -> list[tuple[Pair, Detail] | None]:
        """Return the series of each observation; None if it is not about a call between services."""
        if len(self._known) > 2 * MAX_OBSERVATIONS:
            self._known.clear()
        result = []
        for item in observations:
            key = item.is_inbound, item.cluster, item.route, item.caller
            series = self._known.get(key)
            if series is None:
                cluster = snapshot.find_cluster(item.cluster)
                series = (_inbound if item.is_inbound else _outbound)(snapshot, cluster, item)
                if series is not None and max(map(len, (*series[0][0], *series[0][1], *series[1][1:]))) > MAX_NAME:
                    series = None
                if series is not None:
                    self._known[key] = series
            result.append(series)
        return result


def _outbound(snapshot: Snapshot, cluster: Cluster | None, item: Observation) -> tuple[Pair, Detail] | None:
    local_prefixes = naming.LOCAL_CLUSTER, naming.detection(naming.LOCAL_CLUSTER)
    if cluster is None or not cluster.service or cluster.name.startswith(local_prefixes):
        return None
    if snapshot.kind in (ServiceKind.MESH_GATEWAY, ServiceKind.TERMINATING_GATEWAY):  # They pass on others' calls.
        return None
    subset, datacenter, peer = naming.split_cluster_name(cluster.name, ServiceRef(cluster.service, cluster.namespace))
    destination = Party(cluster.service, cluster.namespace, peer, _remote(datacenter, snapshot))
    route = item.route if snapshot.kind != ServiceKind.CONNECT_PROXY else ""
    return Pair(Party(snapshot.service, snapshot.namespace), destination), Detail(False, subset, route)


def _inbound(snapshot: Snapshot, cluster: Cluster | None, item: Observation) -> tuple[Pair, Detail] | None:
    destination = Party(snapshot.service, snapshot.namespace)
    if cluster is not None and cluster.service:
        destination = Party(cluster.service, cluster.namespace)
        is_own = any(destination[:2] == (own.name, own.namespace) for own in snapshot.service_refs)
        if not is_own and snapshot.kind != ServiceKind.TERMINATING_GATEWAY:
            return None
    elif snapshot.kind != ServiceKind.CONNECT_PROXY:
        return None
    source = _caller(snapshot, item.caller) if item.caller else Party(PLAIN_CALLERS, destination.namespace)
    if source is None:
        return None
    return Pair(source, destination), Detail(True, account=naming.account_in(item.caller))


def _caller(snapshot: Snapshot, uris: tuple[str, ...]) -> Party | None:
    try:
        identity = naming.parse_identity(naming.primary_uri(uris))
    except naming.SpiffeError:
        return None
    peer = next((item.peer for item in snapshot.trust if item.trust_domain.lower() == identity.trust_domain), None)
    if peer is None or naming.is_federated(peer) or not isinstance(identity, naming.ServiceIdentity):
        return None
    if WILDCARD in (identity.service, identity.namespace) or not (identity.service + identity.namespace).isprintable():
        return None
    return Party(
        identity.service, stored(identity.namespace), peer, "" if peer else _remote(identity.datacenter, snapshot)
    )


def _remote(datacenter: str, snapshot: Snapshot) -> str:
    return "" if datacenter == snapshot.datacenter else datacenter
