"""Translates DestinationRule: the subsets of a service, and its load balancing."""

from collections.abc import Iterator
from typing import Any

from mesh.documents import names
from mesh.documents.document import Document, Fields
from mesh.documents.draft import Draft
from mesh.services.localities import NEAR_FIRST
from model.go.durations import format_duration
from model.kinds import EntryKind
from model.structs import routing
from model.structs.catalog import EnvoyExtension

_BALANCING = {
    "ROUND_ROBIN": "round_robin",
    "LEAST_REQUEST": "least_request",
    "LEAST_CONN": "least_request",
    "RANDOM": "random",
    "UNSPECIFIED": "",
}


def translate_destination_rule(document: Document, draft: Draft) -> None:
    spec = document.spec()
    host = spec.required("host")
    service = draft.resolve_host(document, "spec.host", host)
    if spec.strings("exportTo") not in ([], ["*"]):
        document.note("spec.exportTo", "has no counterpart: entries apply to the whole cluster")
    subsets = {}
    subset_policies = []
    for item in spec.objects("subsets"):
        labels, name = item.mapping("labels"), names.subset_name(item.required("name"))
        policy = _Policy(item.object("trafficPolicy"))
        subsets[name] = routing.ServiceResolverSubset(filter=names.label_filter(labels), **policy.settings())
        subset_policies.append((name, policy))
    service_policy = _Policy(spec.object("trafficPolicy"))
    resolver = routing.ServiceResolverConfigEntry(
        kind=EntryKind.SERVICE_RESOLVER,
        name=service,
        subsets=subsets or None,
        prioritize_by_locality=service_policy.locality_policy(),
        **service_policy.settings(),
    )
    # Those of subsets come last, as they override those of the whole service.
    extensions = [*service_policy.extensions(), *(x for name, item in subset_policies for x in item.extensions(name))]
    has_resolver = resolver != routing.ServiceResolverConfigEntry(kind=EntryKind.SERVICE_RESOLVER, name=service)
    if host.startswith("*.") and service == "*" and (extensions or has_resolver):
        document.note("spec.host", "has no counterpart for all services of one namespace, so the rule has no effect")
        return
    for extension in extensions:
        draft.add_extension(document, service, extension)
    if has_resolver:
        draft.add(document, resolver)


class _Policy:
    """A trafficPolicy, of a service or of a subset."""

    def __init__(self, fields: Fields | None) -> None:
        self._fields = fields
        self.balancer = fields.object("loadBalancer") if fields is not None else None
        pool = fields.object("connectionPool") if fields is not None else None
        self.tcp = pool.object("tcp") if pool is not None else None
        self._http = pool.object("http") if pool is not None else None

    def settings(self) -> dict[str, Any]:
        """Return the fields of a service-resolver for the service or the subset."""
        return {
            "load_balancer": _read_balancer(self.balancer) if self.balancer is not None else None,
            "connect_timeout": self.tcp.duration("connectTimeout") if self.tcp is not None else 0,
        }

    def locality_policy(self) -> routing.PrioritizeByLocality | None:
        """Return whether callers prefer nearby instances, which is a setting of the whole service."""
        setting = self.balancer.object("localityLbSetting") if self.balancer is not None else None
        if setting is None:
            return None
        return routing.PrioritizeByLocality(
            mode=NEAR_FIRST if "enabled" not in setting or setting.flag("enabled") else "none"
        )

    def extensions(self, subset: str = "") -> Iterator[EnvoyExtension]:
        """Yield the settings of the callers' proxies, as extensions of the called service."""
        if self._fields is None:
            return
        _check_tls(self._fields)
        subset_argument = {"Subset": subset} if subset else {}
        for name, arguments in self._caller_extensions(self._fields):
            if arguments:
                yield EnvoyExtension(name=name, arguments={**subset_argument, **arguments})

    def _caller_extensions(self, fields: Fields) -> Iterator[tuple[str, dict[str, Any]]]:
        tcp, http, balancer = self.tcp, self._http, self.balancer
        limits = {
            "MaxConnections": tcp.integer("maxConnections") if tcp is not None else None,
            "MaxPendingRequests": http.integer("http1MaxPendingRequests") if http is not None else None,
            "MaxRequests": http.integer("http2MaxRequests") if http is not None else None,
        }
        yield "lictor/limits", {name: value for name, value in limits.items() if value}
        outliers = fields.object("outlierDetection")
        if outliers is not None:
            failures = [outliers.integer(name) for name in ("consecutive5xxErrors", "consecutiveErrors")]
            ejection = {
                "Failures": next((failure for failure in failures if failure is not None), 5),  # Istio's default.
                "Interval": format_duration(outliers.duration("interval")),
                "Time": format_duration(outliers.duration("baseEjectionTime")),
                "MaxPercent": outliers.integer("maxEjectionPercent") or 10,
            }
            yield "lictor/ejection", ejection if ejection["Failures"] else {}
        warmup = balancer.object("warmup") if balancer is not None else None
        window = balancer.duration("warmupDurationSecs") if balancer is not None else 0
        window = warmup.duration("duration") if warmup is not None else window
        yield "lictor/slow-start", {"Window": format_duration(window)} if window else {}


def _check_tls(policy: Fields) -> None:
    tls = policy.object("tls")
    if tls is not None and tls.string("mode") != "ISTIO_MUTUAL":
        policy.document.note(tls.path_of("mode"), "has no counterpart: services of the mesh speak mutual TLS")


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
    lifetime = cookie.duration("ttl")
    config = routing.CookieConfig(path=cookie.string("path"), session=not lifetime, ttl=lifetime)
    return routing.HashPolicy(field="cookie", field_value=cookie.required("name"), cookie_config=config)
