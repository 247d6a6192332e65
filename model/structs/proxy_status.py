"""Whether proxies are up to date: the reports of agents, and the leader's list. Nothing here is stored on disk."""

from enum import StrEnum
from typing import Annotated

from model.codec.wire import HIDDEN, OMIT, RequestNamespace, Wire
from model.go.time import ZERO_TIME, GoTime
from model.kinds import CRITICAL
from model.namespaces import Stored
from model.structs.catalog import HealthCheck, NodeService

REPORT_QUERY = "lictor:report-proxies"
"""The gossip query by which the leader asks agents for a report."""
MAX_ROWS = 200
"""The most proxies, and the most removals, in one report."""
MAX_REASON = 600
SERVER_REPORT_INTERVAL, CLIENT_REPORT_INTERVAL = 3.0, 60.0
"""Seconds between two reports while nothing changes."""
TOKEN_REFUSED = "its token is refused"
"""The beginning of the reason for a proxy that runs, but is sent nothing."""
OUTDATED_CHECK = "_proxy_outdated:"
"""With the ID of a proxy, that of the critical check which leads its callers elsewhere."""


def compose_outdated_check(node: str, proxy: NodeService) -> HealthCheck:
    """Return the critical check of a proxy that admits a denied call."""
    return HealthCheck(
        node=node,
        check_id=OUTDATED_CHECK + proxy.id,
        name="Proxy is up to date",
        status=CRITICAL,
        output="The proxy has missed a denial; `lictor connect status` says why",
        service_id=proxy.id,
        service_name=proxy.service,
        namespace=proxy.namespace,
    )


class SyncState(StrEnum):
    """How the configuration of a proxy compares with the cluster's."""

    CURRENT = "current"
    BEHIND = "behind"
    REJECTING = "rejecting"
    DISCONNECTED = "disconnected"
    UNKNOWN = "unknown"
    """Its agent does not report."""


class ProxyStatus(Wire, frozen=True):
    """The state of a proxy or a gRPC program, `since` when it has that, and for all but "current" the `reason`.

    `agent` is the node that configures it. It has acknowledged all changes up to `index`, which is only established on
    request. One that `admits_denied` has rules that allow a call which is now denied. Its `closed_ports` were closed
    for that reason. One that `is_diverted` has a critical check, so that callers use other instances.
    """

    node: str = ""
    id: str = ""
    namespace: Annotated[str, OMIT] = ""
    service: str = ""
    kind: str = ""
    data_plane: str = ""
    agent: str = ""
    state: str = ""
    since: GoTime = ZERO_TIME
    reason: str = ""
    admits_denied: bool = False
    closed_ports: list[int] | None = None
    is_diverted: bool = False
    index: int = 0


class ProxyAddress(Wire, frozen=True):
    """Where a proxy is in the catalog."""

    node: str = ""
    id: str = ""
    namespace: Stored = ""


class ProxyStatusReport(Wire, frozen=True):
    """Arguments of `ProxyStatus.Report`: what has changed since an agent's last report. Namespaces are stored ones.

    The reports of one `series` build on each other, and the one that `is_first` replaces all earlier ones. With
    `has_more`, the leader does not know all the agent's proxies yet.
    """

    agent: str = ""
    series: str = ""
    is_first: bool = False
    has_more: bool = False
    proxies: list[ProxyStatus] | None = None
    removed: list[ProxyAddress] | None = None
    token: Annotated[str, HIDDEN] = ""


class WantedIndex(Wire, frozen=True):
    """A request to establish that the proxies of a service have all changes up to an index; "" is every service."""

    index: int = 0
    service: str = ""


class ProxyStatusAnswer(Wire, frozen=True):
    """Reply of `ProxyStatus.Report`. Unless the series `is_known`, the agent begins another.

    `obsolete` are proxies of other nodes that the agent can forget: another has them now, or the catalog has not.
    """

    is_known: bool = False
    wanted: list[WantedIndex] | None = None
    obsolete: list[ProxyAddress] | None = None


class ProxyStatusQuery(Wire, frozen=True):
    """Arguments of `ProxyStatus.List`; `*` is every namespace. `only_outdated` leaves out the current proxies.

    With `confirm`, the agents establish which proxies have all changes up to `index`, or without one up to now.
    """

    datacenter: str = ""
    token: Annotated[str, HIDDEN] = ""
    namespace: RequestNamespace = ""
    service: str = ""
    only_outdated: bool = False
    confirm: bool = False
    index: int = 0


class ProxyStatusList(Wire, frozen=True):
    """Reply of `ProxyStatus.List`. `total` also counts the proxies that are left out as current.

    `index` is the one that is being confirmed. A proxy that has not reached it yet is listed as behind.
    """

    proxies: list[ProxyStatus] | None = None
    total: int = 0
    index: int = 0
    results_filtered_by_acls: bool = False
