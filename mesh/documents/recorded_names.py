"""The services that a document refers to, stored with it: only Kubernetes' controller can resolve its Services.

`RecordingNames` records the results while a document is translated, and `RecordedNames` returns the same ones wherever
it is translated again. Protocols are not recorded, since entries define them.
"""

import json
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec

from mesh.chains import L7_PROTOCOLS, declared_protocol, find_protocol_defaults, protocol_of
from mesh.documents.names import (
    ACCOUNT_PATTERN,
    NOT_FOUND,
    Callers,
    GatewayPlacement,
    Names,
    Place,
    Port,
    SelectedWorkloads,
    Subset,
    Unresolved,
)
from mesh.lookup import Lookup
from mesh.naming import split_label
from model.kinds import EntryKind
from model.structs.workload_policy import LabelRequirement

RecordedResults = dict[str, Any]
"""Results by query, which is the method name and its arguments as JSON."""
Question = tuple[str, tuple[Any, ...]]
"""A look-up: the name of a method of `Names`, and its arguments."""
_INCONSISTENT = object()
"""The answer to a look-up whose result has changed during a translation. It equals no result."""
OTHER_SIDE = "other-side"
"""While namespaces are being moved, the key of the results with which a document is translated a second time."""
_RESULT_TYPES: dict[str, Any] = {
    "port": Port,
    "is_applied": bool,
    "is_root": bool,
    "selection": SelectedWorkloads,
    "targeted": SelectedWorkloads,
    "callers": Callers,
    "placement": GatewayPlacement,
    "port_numbers": list[int],
    "default_port_aliases": list[str],
    "services": list[tuple[str, str]],
    "is_opaque": bool,
    "undeclared_ports": list[tuple[str, str, int]],
    "served_ports": list[tuple[str, Port]],
    "waypoint_users": list[str],
    "replaces": bool,
    "provider": str,
    "namespace": str,
    "is_mirrored": bool,
    "locate": str,
    "caller_namespaces": list[str],
    "owns": bool,
    "is_tcp_port": bool,
    "has_service": bool,
    "jwt_provider": str,
}
"""The types of results that are None unless they were recorded."""
_WITH_FIELDS = Subset, Place, Port, SelectedWorkloads, Callers, GatewayPlacement


def _query_key(name: str, arguments: Sequence[object]) -> str:
    labels = [sorted(argument.items()) if isinstance(argument, Mapping) else argument for argument in arguments]
    return json.dumps([name, *labels], ensure_ascii=False, separators=(",", ":"), default=msgspec.structs.astuple)


def list_selections(results: RecordedResults) -> list[Any]:
    """Return the results that name the workloads that a document applies to."""
    return [result for query, result in results.items() if query.startswith(('["selection"', '["targeted"'))]


class _QueriedNames(Names):
    """Names that resolve each lookup with one call of `query`."""

    in_kubernetes = True

    def __init__(self, query: Callable[..., Any]) -> None:
        self._query = query

    def service(self, namespace: str, name: str) -> str:
        return str(self._query("service", namespace, name))

    def part(self, namespace: str, name: str) -> Subset | None:
        part: Subset | None = self._query("part", namespace, name)
        return part

    def backend(self, namespace: str, name: str, port: int | None) -> Place:
        place: Place = self._query("backend", namespace, name, port)
        return place

    def udp_backend(self, namespace: str, name: str, port: int | None) -> Place:
        place: Place = self._query("udp_backend", namespace, name, port)
        return place

    def port(self, namespace: str, name: str, port: int | str) -> Port | None:
        resolved: Port | None = self._query("port", namespace, name, port)
        return resolved

    def istio_gateway(self, namespace: str, name: str) -> str:
        return str(self._query("istio_gateway", namespace, name))

    def resource(self, namespace: str, name: str) -> str:
        return str(self._query("resource", namespace, name))

    def entry(self, kind: str, namespace: str, name: str) -> str:
        return str(self._query("entry", kind, namespace, name))

    def selected(self, namespace: str, labels: Mapping[str, str]) -> Sequence[str] | None:
        services: Sequence[str] | None = self._query("selected", namespace, labels)
        return services

    def account(self, namespace: str, name: str) -> str:
        return str(self._query("account", namespace, name))

    def inside(self, namespace: str) -> Sequence[str] | None:
        services: Sequence[str] | None = self._query("inside", namespace)
        return services

    # Releases before 0.7 neither record nor use the lookups below. So the base class's lookups are made too: servers of
    # those releases need their results, and the documents that they stored have no others.

    def namespace(self, namespace: str) -> str:
        return str(self._query("namespace", namespace) or "")

    def is_mirrored(self, namespace: str) -> bool:
        return bool(self._query("is_mirrored", namespace))

    def locate(self, namespace: str, name: str) -> str:
        place: str | None = self._query("locate", namespace, name)
        return self.namespace(namespace) if place is None else place

    def caller_namespaces(self, namespace: str, name: str) -> Sequence[str] | None:
        places: Sequence[str] | None = self._query("caller_namespaces", namespace, name)
        return places

    def owns(self, namespace: str, service: str) -> bool:
        is_owner: bool | None = self._query("owns", namespace, service)
        is_inside = split_label(service)[1] == self.namespace(namespace)
        return is_inside if is_owner is None else is_owner

    def placement(self, namespace: str, name: str) -> GatewayPlacement | None:
        placement: GatewayPlacement | None = self._query("placement", namespace, name)
        return placement

    def is_tcp_port(self, namespace: str, name: str, number: int) -> bool:
        return bool(self._query("is_tcp_port", namespace, name, number))

    def has_service(self, namespace: str, name: str) -> bool:
        return bool(self._query("has_service", namespace, name))

    def jwt_provider(self, namespace: str, name: str) -> str:
        return str(self._query("jwt_provider", namespace, name) or name)

    def is_root(self, namespace: str) -> bool:
        return bool(self._query("is_root", namespace))

    def port_numbers(self, namespace: str, name: str) -> Sequence[int]:
        return list(self._query("port_numbers", namespace, name) or ())

    def default_port_aliases(self, namespace: str, name: str) -> Sequence[str]:
        return list(self._query("default_port_aliases", namespace, name) or ())

    def services(self, namespace: str) -> Sequence[tuple[str, str]]:
        return list(self._query("services", namespace) or ())

    def undeclared_ports(self, namespace: str) -> Sequence[tuple[str, str, int]]:
        return self._query("undeclared_ports", namespace) or ()

    def is_applied(self) -> bool:
        return bool(self._query("is_applied"))

    def replaces(self, mesh: str) -> bool:
        return bool(self._query("replaces", mesh))

    def selection(
        self, namespace: str, labels: Mapping[str, str], everywhere: bool, expressions: Sequence[LabelRequirement] = ()
    ) -> SelectedWorkloads | None:
        earlier = super().selection(namespace, labels, everywhere, expressions)
        selection: SelectedWorkloads | None = self._query("selection", namespace, labels, everywhere, expressions)
        return selection or earlier

    def targeted(self, namespace: str, name: str) -> SelectedWorkloads:
        earlier = super().targeted(namespace, name)
        selection: SelectedWorkloads | None = self._query("targeted", namespace, name)
        return selection or earlier

    def callers(self, patterns: Sequence[str]) -> Callers | None:
        earlier = super().callers(patterns)
        callers: Callers | None = self._query("callers", patterns)
        return callers or earlier

    def served_ports(
        self, namespace: str, labels: Mapping[str, str], expressions: Sequence[LabelRequirement], port: str
    ) -> Sequence[tuple[str, Port]]:
        ports: Sequence[tuple[str, Port]] | None = self._query("served_ports", namespace, labels, expressions, port)
        return ports or ()

    def waypoint_users(self, namespace: str, name: str, everywhere: bool) -> Sequence[str]:
        services: Sequence[str] | None = self._query("waypoint_users", namespace, name, everywhere)
        return services or ()

    def is_opaque(self, service: str) -> bool:
        return bool(self._query("is_opaque", service))

    def provider(self, namespace: str, name: str) -> str:
        return str(self._query("provider", namespace, name) or name)


def resolve_question(names: Names, question: Question) -> Any:
    """Return the result of a look-up as it is recorded."""
    name, arguments = question
    try:
        return _encode_result(getattr(names, name)(*arguments))
    except Unresolved as error:
        return _encode_result(error)


def _encode_result(result: Any) -> Any:
    if isinstance(result, Unresolved):
        return {"Code": result.code, "Text": str(result)}
    return result._asdict() if isinstance(result, _WITH_FIELDS) else result


class RecordingNames(_QueriedNames):
    """Forwards look-ups to other names, and records the `results`.

    By the same keys it has the `questions` and their `answers`, which also include the look-ups of protocols.
    """

    def __init__(self, names: Names) -> None:
        super().__init__(self._record)
        self._names = names
        self.results: RecordedResults = {}
        self.questions: dict[str, Question] = {}
        self.answers: dict[str, Any] = {}

    def _record(self, name: str, *arguments: Any) -> Any:
        try:
            result = getattr(self._names, name)(*arguments)
        except Unresolved as error:
            self._add_answer((name, arguments), _encode_result(error))
            raise
        self._add_answer((name, arguments), _encode_result(result))
        return result

    def _add_answer(self, question: Question, answer: Any) -> None:
        key = _query_key(*question)
        self.questions[key] = question
        self.answers[key] = answer if self.answers.get(key, answer) == answer else _INCONSISTENT
        if question[0] != "protocol":
            self.results[key] = answer

    def protocol(self, service: str, port: str = "") -> str:
        return str(self._record("protocol", service, port))


class RecordedNames(_QueriedNames):
    """Returns the results of `RecordingNames`; `lookup` finds the entries that define protocols.

    What was never looked up gets a result that allows nothing.
    """

    def __init__(self, results: RecordedResults, lookup: Lookup) -> None:
        super().__init__(self._look_up)
        self._results = results
        self._lookup = lookup

    def _look_up(self, name: str, *arguments: Any) -> Any:
        result = self._results.get(_query_key(name, arguments))
        if isinstance(result, dict) and "Code" in result:
            raise Unresolved(str(result["Code"]), str(result.get("Text", "")))
        if name in ("selected", "inside"):
            return [str(service) for service in result] if isinstance(result, list) else None
        if name in _RESULT_TYPES:
            return _decode_result(result, _RESULT_TYPES[name])
        if name == "part":
            return _decode_part(result) if isinstance(result, dict) else None
        if name == "istio_gateway":
            return result if isinstance(result, str) else ""
        if name in ("backend", "udp_backend"):
            if not isinstance(result, dict):
                raise Unresolved(NOT_FOUND, "is not known")
            return self._decode_place(result)
        return result if isinstance(result, str) else f"{arguments[-1]}.{arguments[-2]}"  # No dots in service names.

    def callers(self, patterns: Sequence[str]) -> Callers | None:
        # An account that was not recorded would match no caller, even where a rule excludes it.
        accounts = (match.groups() for match in map(ACCOUNT_PATTERN.fullmatch, patterns) if match and match[2] != "*")
        is_recorded = _query_key("callers", [patterns]) in self._results or all(
            _query_key("account", account) in self._results for account in accounts
        )
        return super().callers(patterns) if is_recorded else None

    def _decode_place(self, fields: Mapping[str, Any]) -> Place:
        decoded = Place(*(type(empty)(fields.get(name, empty)) for name, empty in Place("")._asdict().items()))
        if decoded.outside:
            return decoded
        return decoded._replace(protocol=self.protocol(decoded.service, decoded.port) or "tcp")

    def protocol(self, service: str, port: str = "") -> str:
        return configured_protocol(self._lookup, service, port)


def _decode_result(result: Any, kind: Any) -> Any:
    try:
        return msgspec.convert([result[name] for name in kind._fields] if hasattr(kind, "_fields") else result, kind)
    except (msgspec.ValidationError, LookupError, TypeError):
        return None


def _decode_part(fields: Mapping[str, Any]) -> Subset:
    labels = fields.get("labels")
    return Subset(
        str(fields.get("service", "")),
        {str(key): str(value) for key, value in labels.items()} if isinstance(labels, dict) else {},
    )


def configured_protocol(lookup: Lookup, service: str, port: str = "") -> str:
    """Return the protocol that entries define for a service; "" without one.

    TCP as the default protocol does not apply to other ports.
    """
    defaults, proxy_defaults = (
        find_protocol_defaults(lookup, *split_label(service)),
        lookup(EntryKind.PROXY_DEFAULTS, "global"),
    )
    ports = {item.name: item.protocol for item in getattr(defaults, "ports", None) or ()}
    common = getattr(proxy_defaults, "config", None) or {}
    default_protocol = getattr(defaults, "protocol", "") or str(common.get("protocol", "")).lower()
    if not default_protocol:
        return ports.get(port.lower(), "") or declared_protocol(defaults, port)
    return ports.get(port.lower(), "") or ("" if port and default_protocol not in L7_PROTOCOLS else default_protocol)


class ConfiguredNames(Names):
    """Names of services, with the protocols that entries define."""

    def __init__(self, lookup: Lookup) -> None:
        self._lookup = lookup

    def protocol(self, service: str, port: str = "") -> str:
        protocol = protocol_of(self._lookup, service, port)
        return protocol if protocol in L7_PROTOCOLS else ""
