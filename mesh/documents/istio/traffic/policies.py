"""Translates the trafficPolicy of a DestinationRule, of one of its subsets, or of a port."""

from collections.abc import Iterator
from typing import Any

from mesh.documents.document import Fields
from mesh.localities import NEAR_FIRST
from model.go.durations import format_duration
from model.go.json import to_json
from model.structs import routing

_NO_TIMEOUT = -1
_BALANCING = {
    "ROUND_ROBIN": "round_robin",
    "LEAST_REQUEST": "least_request",
    "LEAST_CONN": "least_request",
    "RANDOM": "random",
    "UNSPECIFIED": "",
}


def _section(fields: Fields, name: str) -> Fields:
    return fields.object(name) or Fields({}, fields.path_of(name), fields.document)


def _durations(fields: Fields, **names: str) -> dict[str, str]:
    """Read durations as arguments, without those that are not set."""
    return {argument: format_duration(value) for argument, name in names.items() if (value := fields.duration(name))}


def _without_empty(arguments: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in arguments.items() if value}


class Policy:
    """A trafficPolicy. As in Istio, that of a port replaces the one around it as a whole."""

    def __init__(self, fields: Fields, is_of_port: bool = False) -> None:
        self.fields = fields
        self.tls = fields.object("tls")
        self._unread_tls = self.tls.copy() if self.tls is not None else None
        balancer, pool = _section(fields, "loadBalancer"), _section(fields, "connectionPool")
        tcp, http = _section(pool, "tcp"), _section(pool, "http")
        self.load_balancer = _read_balancer(balancer)
        self.connect_timeout = tcp.duration("connectTimeout")
        self._balancer = balancer
        self._extensions = {
            "lictor/limits": _read_limits(tcp, http),
            "lictor/ejection": _read_ejection(fields.object("outlierDetection")),
            "lictor/slow-start": _read_warmup(balancer),
            "lictor/retry-budget": _read_budget(fields.object("retryBudget")),
            "lictor/connections": _read_connections(tcp, http),
        }
        self.ports: list[tuple[int, Policy]] = []
        for item in () if is_of_port else fields.objects("portLevelSettings"):
            number = _section(item, "port").integer("number")
            if not number:
                raise item.refuse("port.number", "is required")
            self.ports.append((number, Policy(item, is_of_port=True)))

    def copy_tls(self) -> Fields | None:
        """Return `tls` with all fields unread, so that it can be read for each host."""
        return self._unread_tls.copy() if self._unread_tls is not None else None

    def read_locality_policy(self) -> routing.PrioritizeByLocality | None:
        """Read whether callers prefer nearby instances, which is a setting of a whole service."""
        setting = self._balancer.object("localityLbSetting")
        if setting is None:
            return None
        is_enabled = "enabled" not in setting or setting.flag("enabled")
        return routing.PrioritizeByLocality(mode=NEAR_FIRST if is_enabled else "none")

    def extensions(self, in_resolver: bool, resets_balancer: bool = False) -> Iterator[tuple[str, dict[str, Any]]]:
        """Yield the extensions' names and arguments; the balancer and the timeout may be `in_resolver` instead."""
        extensions = dict(self._extensions)
        if not in_resolver and (self.load_balancer is not None or resets_balancer):
            yield "lictor/load-balancer", {"LoadBalancer": to_json(self.load_balancer or routing.LoadBalancer())}
        if not in_resolver and self.connect_timeout:
            timeout = {"ConnectTimeout": format_duration(self.connect_timeout)}
            extensions["lictor/connections"] = {**extensions["lictor/connections"], **timeout}
        yield from ((name, arguments) for name, arguments in extensions.items() if arguments)


def _read_limits(tcp: Fields, http: Fields) -> dict[str, Any]:
    limits = {
        "MaxConnections": tcp.integer("maxConnections"),
        "MaxPendingRequests": http.integer("http1MaxPendingRequests"),
        "MaxRequests": http.integer("http2MaxRequests"),
        "MaxRetries": http.integer("maxRetries"),
    }
    return _without_empty(limits)


def _read_connections(tcp: Fields, http: Fields) -> dict[str, Any]:
    for name, defaults in (("h2UpgradePolicy", ("DEFAULT", "DO_NOT_UPGRADE")), ("useClientProtocol", (False,))):
        if http.peek(name) in defaults:
            http.ignore(name)
    counts = {
        "MaxRequests": http.integer("maxRequestsPerConnection"),
        "MaxStreams": http.integer("maxConcurrentStreams"),
    }
    arguments = _without_empty(counts) | _durations(http, IdleTimeout="idleTimeout")
    arguments |= _durations(tcp, MaxAge="maxConnectionDuration")
    if "idleTimeout" in tcp:  # As in Istio, 0s means none, and HTTP has the same unless it has its own.
        idle_timeout = format_duration(tcp.duration("idleTimeout") or _NO_TIMEOUT)
        arguments = {"IdleTimeout": idle_timeout, **arguments, "TCPIdleTimeout": idle_timeout}
    if (keepalive := tcp.object("tcpKeepalive")) is not None:
        probes = _without_empty({"Probes": keepalive.integer("probes")})
        arguments["Keepalive"] = probes | _durations(keepalive, Time="time", Interval="interval")
    return arguments


def _read_ejection(fields: Fields | None) -> dict[str, Any]:
    if fields is None:
        return {}
    failures = [fields.integer(name) for name in ("consecutive5xxErrors", "consecutiveErrors")]
    local_failures = fields.integer("consecutiveLocalOriginFailures")
    counts = {
        "Failures": next((failure for failure in failures if failure is not None), 5),  # Istio's default.
        "GatewayFailures": fields.integer("consecutiveGatewayErrors"),
        "LocalFailures": (local_failures or 5) if fields.flag("splitExternalLocalOriginErrors") else 0,
    }
    settings = {
        "Interval": format_duration(fields.duration("interval")),
        "Time": format_duration(fields.duration("baseEjectionTime")),
        "MaxPercent": fields.integer("maxEjectionPercent") or 10,
        "MinHealthyPercent": fields.integer("minHealthPercent"),
    }
    return _without_empty(counts | settings) if any(counts.values()) else {}


def _read_warmup(balancer: Fields) -> dict[str, Any]:
    warmup = _section(balancer, "warmup")
    window = _durations(balancer, Window="warmupDurationSecs") | _durations(warmup, Window="duration")
    shape = {"MinPercent": warmup.number("minimumPercent"), "Aggression": warmup.number("aggression")}
    return window and window | _without_empty(shape)


def _read_budget(fields: Fields | None) -> dict[str, Any]:
    if fields is None:
        return {}
    shares = {"Percent": fields.number("percent") or 20.0, "AtLeast": fields.integer("minRetryConcurrency") or 3}
    return shares | _durations(fields, Interval="budgetInterval")


def _read_balancer(fields: Fields) -> routing.LoadBalancer | None:
    simple = fields.string("simple")
    hashed = fields.object("consistentHash")
    if hashed is None:
        if not simple:
            return None  # It only has other load balancer settings.
        if simple not in _BALANCING:
            fields.document.note(fields.path_of("simple"), f"has no counterpart for {simple}")
            return None
        policy = _BALANCING[simple]
        least = routing.LeastRequestConfig(choice_count=2) if policy == "least_request" else None
        return routing.LoadBalancer(policy=policy, least_request_config=least) if policy else None
    ring = hashed.object("ringHash")
    maglev = hashed.object("maglev")
    if maglev is not None and maglev.peek("tableSize") == 65537:
        maglev.ignore("tableSize")  # This is the default.
    smallest = (ring.integer("minimumRingSize") if ring is not None else None) or hashed.integer("minimumRingSize")
    return routing.LoadBalancer(
        policy="maglev" if maglev is not None else "ring_hash",
        hash_policies=[_read_hash_policy(hashed)],
        ring_hash_config=routing.RingHashConfig(minimum_ring_size=smallest) if smallest else None,
    )


def _read_hash_policy(hashed: Fields) -> routing.HashPolicy:
    for name, field in (("httpHeaderName", "header"), ("httpQueryParameterName", "query_parameter")):
        if name in hashed:
            return routing.HashPolicy(field=field, field_value=hashed.string(name))
    if hashed.flag("useSourceIp"):
        return routing.HashPolicy(source_ip=True)
    cookie = hashed.object("httpCookie")
    if cookie is None:
        raise hashed.refuse("", "requires a hash source")
    is_generated, lifetime = "ttl" in cookie, cookie.duration("ttl")
    config = routing.CookieConfig(path=cookie.string("path"), session=is_generated and not lifetime, ttl=lifetime)
    return routing.HashPolicy(field="cookie", field_value=cookie.required("name"), cookie_config=config)
