"""Reads the state of a running Envoy from its admin interface, for `troubleshoot`. Pure.

`Dump` reads the JSON of `/config_dump?include_eds` and `/clusters?format=json`; it assumes nothing about their form,
since operators may have added listeners of their own.
"""

import ipaddress
import re
from collections.abc import Iterator, Mapping
from datetime import datetime
from typing import Any, NamedTuple

from mesh import naming
from mesh.explain.facts import ProxyState
from mesh.naming import AGENT_CLUSTER, OUTBOUND_LISTENER, PASSTHROUGH_CLUSTER
from model.namespaces import Stored, stored

_VIRTUAL = ipaddress.ip_network("240.0.0.0/4")
"""The network of virtual addresses."""
_TABLE_ROW = re.compile(r",([0-9a-f.:]+)=([0-9a-f]{12})")
"""An address and its key; see `mesh.envoy.pod_directory`."""
FIRST_CALL_FAILURES = (
    f"tcp.{naming.HOLDING_STATS}.downstream_cx_no_route",
    f"cluster.{naming.HOLDING_STATS}.upstream_cx_connect_attempts_exceeded",
)
"""The counters of connections that were closed because their service was not loaded in time."""
_NO_ENDPOINTS = (
    "Check that your upstream service is healthy and running",
    "Check that your upstream service is registered with Consul",
    "Check that the upstream proxy is healthy and running",
    "If you are explicitly configuring upstreams, ensure the name of the upstream is correct",
)


class CheckResult(NamedTuple):
    """The result of one check, with advice if it failed."""

    well: bool
    text: str
    advice: tuple[str, ...] = ()


class Upstream(NamedTuple):
    """The targets of calls to an upstream in Envoy.

    `name` is its Envoy ID, `addresses` are its virtual ones in transparent mode. `routes` is the name of its route
    table, "" for TCP.
    """

    name: str
    addresses: tuple[str, ...]
    clusters: tuple[str, ...]
    routes: str = ""

    @property
    def is_virtual(self) -> bool:
        """Whether one of the addresses is virtual."""
        return any(ipaddress.ip_address(address) in _VIRTUAL for address in self.addresses)


class Dump:
    """The active configuration."""

    def __init__(self, config: Any, clusters: Any) -> None:
        sections = _get_list(config, "configs")
        self._sections = {_section_kind(item): item for item in sections}
        self._filters = [item for item in sections if _section_kind(item) == "EcdsConfigDump"]
        """There is one such section for each kind of filter."""
        statuses = {str(item.get("name")): item for item in _get_list(clusters, "cluster_statuses")}
        self._healthy = {
            name: any(map(_is_healthy, _get_list(item, "host_statuses"))) for name, item in statuses.items()
        }
        self._aggregates = {}
        self._passthrough: set[str] = set()
        for item in _get_list(self._sections.get("ClustersConfigDump"), "dynamic_active_clusters"):
            if _get_path(item, "cluster", "type") == "ORIGINAL_DST":
                self._passthrough.add(str(_get_path(item, "cluster", "name")))
            members = _get_list(item, "cluster", "cluster_type", "typed_config", "clusters")
            if members:
                self._aggregates[str(_get_path(item, "cluster", "name"))] = tuple(map(str, members))
        tables = _get_list(self._sections.get("RoutesConfigDump"), "dynamic_route_configs")
        self._tables = {
            str(_get_path(item, "route_config", "name")): _get_path(item, "route_config") for item in tables
        }

    @property
    def proxy_id(self) -> str:
        """The ID of the proxy."""
        return str(_get_path(self._sections.get("BootstrapConfigDump"), "bootstrap", "node", "id") or "")

    @property
    def namespace(self) -> Stored:
        """The namespace of the proxy."""
        node = _get_path(self._sections.get("BootstrapConfigDump"), "bootstrap", "node")
        return stored(str(_get_path(node, "metadata", "namespace") or ""))

    def upstreams(self) -> Iterator[Upstream]:
        """Yield all upstreams, those with a port of their own first."""
        outbound = sorted(self._list_outbound_listeners(), key=lambda item: _is_transparent(str(item.get("name"))))
        reported = set()
        for listener in outbound:
            name = str(listener.get("name"))
            for chain in _get_list(listener, "filter_chains"):
                ranges = _get_list(chain, "filter_chain_match", "prefix_ranges")
                addresses = tuple(str(item.get("address_prefix")) for item in ranges)
                upstream_name = _chain_service(chain) if _is_transparent(name) else naming.listener_label(name)
                upstream = self._read_upstream(upstream_name, addresses, chain)
                if not addresses and upstream.clusters == (PASSTHROUGH_CLUSTER,):
                    continue  # It takes the calls that match no upstream.
                if any(map(naming.is_inspection_cluster, upstream.clusters)) or _is_holding(chain):
                    continue  # The listener behind it has the upstream.
                if upstream not in reported:  # It is listed for both IPv4 and IPv6.
                    reported.add(upstream)
                    yield upstream

    def _list_outbound_listeners(self) -> list[Any]:
        listeners = _get_list(self._sections.get("ListenersConfigDump"), "dynamic_listeners")
        active = [_get_path(item, "active_state", "listener") for item in listeners]
        return [item for item in active if _get_path(item, "traffic_direction") == "OUTBOUND"]

    def list_uncalled_addresses(self) -> set[str]:
        """Return the addresses of the services that Envoy will load when they are first dialed."""
        listeners = self._list_outbound_listeners()
        holding = [item for item in listeners if any(map(_is_holding, _get_list(item, "filter_chains")))]
        if not holding:
            return set()
        loaded = {naming.find_callee_key(str(item.get("name"))) for item in listeners}
        refusals = str([item.get("filter_chain_matcher") for item in holding])  # It names their keys.
        rows = _TABLE_ROW.findall(str(self._filters))
        return {address for address, key in rows if key not in loaded and key not in refusals}

    def _read_upstream(self, name: str, addresses: tuple[str, ...], chain: Any) -> Upstream:
        clusters: dict[str, None] = {}
        routes, table = "", None
        for item in _get_list(chain, "filters"):
            settings = _get_path(item, "typed_config")
            routes = routes or str(_get_path(settings, "rds", "route_config_name") or "")
            table = table or _get_path(settings, "route_config")
            clusters.update(dict.fromkeys(_list_clusters(settings)))
        for host in _get_list(self._tables.get(routes, table), "virtual_hosts"):
            for route in _get_list(host, "routes"):
                clusters.update(dict.fromkeys(_list_clusters(_get_path(route, "route"))))
        return Upstream(name, addresses, tuple(clusters), routes)

    def check_upstream(self, upstream: Upstream) -> Iterator[CheckResult]:
        """Check the path of calls to an upstream."""
        yield CheckResult(True, f'Listener for upstream "{upstream.name}" found')
        if upstream.routes in self._tables:
            yield CheckResult(True, f'Route for upstream "{upstream.name}" found')
        elif upstream.routes:
            yield CheckResult(False, f'No route for upstream "{upstream.name}"')
        if not upstream.clusters:
            yield CheckResult(False, "No clusters found on route or listener")
        for cluster in upstream.clusters:
            description = f'cluster "{cluster}" for upstream "{upstream.name}"'
            if cluster not in self._healthy:
                yield CheckResult(False, f"No {description}", _NO_ENDPOINTS)
                continue
            yield CheckResult(True, f"C{description[1:]} found")
            if cluster in self._passthrough:
                yield CheckResult(True, f'Cluster "{cluster}" is a passthrough cluster, so it needs no endpoints')
            elif any(self._healthy.get(member) for member in self._aggregates.get(cluster, (cluster,))):
                yield CheckResult(True, f"Healthy endpoints for {description} found")
            else:
                yield CheckResult(False, f"No healthy endpoints for {description}", _NO_ENDPOINTS)


def check_certificates(certificates: Any, now: datetime) -> CheckResult:
    """Check that all certificates in `/certs` are valid now."""
    if not _get_list(certificates, "certificates"):
        return CheckResult(False, "No certificates found", ("See the agent's log",))
    for pair in _get_list(certificates, "certificates"):
        for kind, words in (("ca_cert", "CA certificate"), ("cert_chain", "Certificate")):
            for certificate in _get_list(pair, kind):
                start, expiry = (_parse_time(certificate.get(key)) for key in ("valid_from", "expiration_time"))
                if expiry is not None and expiry <= now:
                    return CheckResult(
                        False, f"{words} has expired at {expiry:%Y-%m-%dT%H:%M:%SZ}", ("See the agent's log",)
                    )
                if start is not None and start > now:
                    return CheckResult(
                        False, f"{words} is not valid before {start:%Y-%m-%dT%H:%M:%SZ}", ("Set the clock",)
                    )
    return CheckResult(True, "Certificates are valid")


def check_stats(stats: Any, state: ProxyState | None) -> Iterator[CheckResult]:
    """Check the errors since Envoy's start, by `/stats?format=json`; `state` is the agent's state of the proxy."""
    counts = {str(item.get("name")): item.get("value") for item in _get_list(stats, "stats")}
    rejected = _above_zero(counts, "update_rejected")
    reasons = tuple((state.refused or {}).values()) if state is not None else ()
    yield CheckResult(
        not rejected, f"Envoy has {sum(rejected.values())} rejected configurations", (*reasons, *rejected)
    )
    failed = _above_zero(counts, "upstream_cx_connect_fail")
    yield CheckResult(not failed, f"Envoy has detected {sum(failed.values())} connection failure(s)", tuple(failed))
    if closed := sum(value for name in FIRST_CALL_FAILURES if isinstance(value := counts.get(name), int)):
        advice = ("Check that the proxy reaches its agent: run connect status", "Declare the upstreams that it needs")
        yield CheckResult(False, f"Envoy has closed {closed} first call(s), as it could not load their service", advice)


def _above_zero(counts: Mapping[str, Any], ending: str) -> dict[str, int]:
    return {
        name: value
        for name, value in counts.items()
        if name.endswith(f".{ending}") and isinstance(value, int) and value > 0 and f".{AGENT_CLUSTER}." not in name
    }


# Access to documents of unknown form


def _get_path(value: Any, *path: str) -> Any:
    for key in path:
        value = value.get(key) if isinstance(value, dict) else None
    return value


def _get_list(value: Any, *path: str) -> list[Any]:
    result = _get_path(value, *path)
    return result if isinstance(result, list) else []


def _section_kind(section: Any) -> str:
    return str(_get_path(section, "@type")).rpartition(".")[2]


def _list_clusters(settings: Any) -> Iterator[str]:
    cluster = _get_path(settings, "cluster")
    if isinstance(cluster, str):
        yield cluster
    yield from (str(_get_path(share, "name")) for share in _get_list(settings, "weighted_clusters", "clusters"))


def _is_transparent(listener: str) -> bool:
    return listener.startswith(OUTBOUND_LISTENER) or naming.find_callee_key(listener) is not None


def _is_holding(chain: Any) -> bool:
    return any(_get_path(item, "typed_config", "on_demand") for item in _get_list(chain, "filters"))


def _chain_service(chain: Any) -> str:
    """Return the service of a chain, by its statistics prefix."""
    prefixes = (_get_path(item, "typed_config", "stat_prefix") for item in _get_list(chain, "filters"))
    return naming.service_in_stats(next((item for item in prefixes if isinstance(item, str)), ""))


def _is_healthy(host: Any) -> bool:
    health = _get_path(host, "health_status") or {}
    failed = any(value is True for key, value in health.items() if key.startswith("failed_"))
    return health.get("eds_health_status") == "HEALTHY" and not failed


def _parse_time(text: Any) -> datetime | None:
    try:
        return datetime.fromisoformat(str(text))
    except ValueError:
        return None
