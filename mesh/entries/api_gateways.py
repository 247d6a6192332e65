"""Validates API gateway entries in isolation, and normalizes them to their stored form.

Source: error texts as recorded from Consul 1.16.
"""

import re
from collections.abc import Iterable, Sequence
from typing import Any

import msgspec
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from mesh.chains import L7_PROTOCOLS, UDP
from mesh.entries.direct_responses import (
    HOST,
    authorities_problem,
    authority_problem,
    backend_tls_problem,
    fault_problem,
    mirrors_problem,
    persistence_problem,
    response_problem,
)
from mesh.entries.gateway_tokens import requirement_problem
from mesh.entries.gateways import check_limits
from mesh.entries.tls import check_tls
from mesh.entries.traffic import cors_problem, methods_problem, regex_problem, regex_rewrite_problem, retry_problem
from mesh.headers import MAX_PARAMETER_BYTES, headers_problem, headers_size_problem, line_problem
from mesh.hosts import ANY, is_gateway_host
from mesh.ranges import check_client_address
from mesh.services.ports import port_problem
from model.errors import RpcError
from model.go.pem import compact_pem
from model.kinds import EntryKind
from model.namespaces import resolve
from model.structs.api_gateway import (
    CLAIM_HEADER,
    APIGatewayConfigEntry,
    APIGatewayListener,
    APIGatewayPolicy,
    FileSystemCertificateConfigEntry,
    HTTPFilters,
    HTTPHeaderMatch,
    HTTPMatch,
    HTTPPathMatch,
    HTTPQueryMatch,
    HTTPResponseFilters,
    HTTPRouteConfigEntry,
    HTTPRouteRule,
    HTTPService,
    InlineCertificateConfigEntry,
    ResourceReference,
    Status,
    TCPRouteConfigEntry,
    TCPService,
)
from model.structs.catalog import ServiceRef, referred_service
from model.structs.config_entries import GatewayTLSConfig

CERTIFICATE_KINDS = (EntryKind.INLINE_CERTIFICATE, EntryKind.FILE_SYSTEM_CERTIFICATE)
MAX_CLAIMS = 4
"""Maximum claims in one match: each may be a string or a list, which doubles the gateway's routes."""
_HEADER_KINDS = ("present", "exact", "prefix", "suffix", "regex")
_QUERY_KINDS = ("present", "exact", "regex")
_PATH_KINDS = ("exact", "prefix", "regex", "below")
_PEM_MARKER = re.compile(r"-----(BEGIN|END) [A-Z ]+-----")
_CURVES = (ec.SECP224R1, ec.SECP256R1, ec.SECP384R1, ec.SECP521R1)


def _require_name(name: str) -> None:
    if not name:
        raise RpcError("serviceName is required")


def normalize_gateway(entry: APIGatewayConfigEntry) -> APIGatewayConfigEntry:
    """Return the stored form of an API gateway. Raises RpcError."""
    _require_name(entry.name)
    if not entry.listeners:
        raise RpcError("api gateway must have at least one listener")
    listeners = [_normalize_listener(listener) for listener in entry.listeners]
    check_client_address(entry.client_address)
    gateway_tls = entry.tls or GatewayTLSConfig()
    check_tls(gateway_tls.tls_min_version, gateway_tls.tls_max_version, gateway_tls.cipher_suites or ())
    if gateway_tls.sds is not None and not (gateway_tls.sds.cluster_name and gateway_tls.sds.cert_resource):
        raise RpcError("TLS.SDS needs both a ClusterName and a CertResource")
    if entry.defaults is not None:
        check_limits("Defaults", entry.defaults)
    names, ports = set(), set()
    first_by_port: dict[tuple[int, bool], APIGatewayListener] = {}
    for listener in listeners:
        if listener.name in names:
            raise RpcError(f"found multiple listeners with the name {listener.name!r}".replace("'", '"'))
        names.add(listener.name)
        port = listener.port, listener.protocol == UDP
        host = listener.hostname.lower() or ANY
        if (port, host) in ports:
            raise RpcError(
                f"listener {listener.name!r} has the port and hostname of another listener".replace("'", '"')
            )
        ports.add((port, host))
        first = first_by_port.setdefault(port, listener)
        if _transport_protocol(entry, first) != _transport_protocol(entry, listener):
            raise RpcError(f'listeners "{first.name}" and "{listener.name}" cannot be merged')
        _check_listener(listener)
        if problem := _client_validation_problem(entry, listener) or _policies_problem(listener):
            raise RpcError(f'listener "{listener.name}": {problem}')
    client_certificate = entry.client_certificate and _with_kind(entry.client_certificate)
    if client_certificate is not None:
        _check_certificate_reference(client_certificate)
    # Go's client writes the section even when it is empty.
    tls = None if gateway_tls == GatewayTLSConfig() else gateway_tls
    return msgspec.structs.replace(
        entry,
        kind=EntryKind.API_GATEWAY,
        tls=tls,
        listeners=listeners,
        client_certificate=client_certificate,
        status=Status(),
    )


def _client_validation_problem(gateway: APIGatewayConfigEntry, listener: APIGatewayListener) -> str:
    validation = listener.tls.client_validation
    if validation is None:
        return ""
    if not listener.tls.certificates and not has_own_certificate(gateway, listener):
        return "TLS.ClientValidation needs a listener that terminates TLS"
    problem = authorities_problem(validation.ca_certificates)
    return problem and f"TLS.ClientValidation.CACertificates {problem}"


def _policies_problem(listener: APIGatewayListener) -> str:
    for field, policy in (("Default", listener.default), ("Override", listener.override)):
        if policy is not None and listener.protocol not in L7_PROTOCOLS:
            return f"{field}.JWT needs a listener for HTTP"
        if policy is not None and (problem := requirement_problem(policy.jwt)):
            return f"{field}.{problem}"
    return ""


def has_own_certificate(gateway: APIGatewayConfigEntry, listener: APIGatewayListener) -> bool:
    """Return whether a TLS listener has no certificates of its own and so uses the gateway's."""
    tls = gateway.tls
    return (
        tls is not None
        and (tls.enabled or tls.sds is not None)
        and listener.protocol not in ("tls", UDP)
        and not listener.tls.certificates
    )


def _transport_protocol(gateway: APIGatewayConfigEntry, listener: APIGatewayListener) -> str:
    """Return the protocol that callers speak first.

    It is used to distinguish the listeners that share a port, so they must all have the same one.
    """
    if listener.protocol == "tls" or listener.tls.certificates or has_own_certificate(gateway, listener):
        return "tls"
    return listener.protocol


def _normalize_listener(listener: APIGatewayListener) -> APIGatewayListener:
    references = listener.tls.certificates
    certificates = [_with_kind(reference) for reference in references or ()]
    tls = msgspec.structs.replace(listener.tls, certificates=certificates if references is not None else None)
    return msgspec.structs.replace(
        listener,
        protocol=listener.protocol.lower(),
        tls=tls,
        default=_unless_empty(listener.default),
        override=_unless_empty(listener.override),
    )


def _with_kind(certificate: ResourceReference) -> ResourceReference:
    return msgspec.structs.replace(certificate, kind=certificate.kind or EntryKind.INLINE_CERTIFICATE)


def _unless_empty(policy: APIGatewayPolicy | None) -> APIGatewayPolicy | None:
    """Return None for a policy without providers, as consul-k8s writes for every listener."""
    return policy if policy is not None and policy.jwt is not None and policy.jwt.providers else None


def _check_listener(listener: APIGatewayListener) -> None:
    if listener.protocol not in (*L7_PROTOCOLS, "tcp", "tls", UDP):
        protocols = "'tcp', 'tls', 'udp', 'http', 'http2', or 'grpc'"
        raise RpcError(f'unsupported listener protocol "{listener.protocol}", must be one of {protocols}')
    if listener.protocol == "tcp" and listener.hostname:
        raise RpcError("hostname specification is not supported when using TCP")
    if listener.protocol == UDP and (listener.hostname or listener.tls.certificates):
        raise RpcError("hostnames and certificates are not supported when using UDP")
    if not 1 <= listener.port <= 65535:
        raise RpcError(f"listener port {listener.port} not in the range 1-65535")
    if problem := headers_size_problem(listener.max_request_headers_kb):
        raise RpcError(f"listener {problem}")
    host = listener.hostname.removeprefix("*.")
    if host not in ("", "*") and not is_gateway_host(host):
        raise RpcError(f'host "{listener.hostname}" must be a valid DNS hostname')
    check_tls(listener.tls.min_version, listener.tls.max_version, listener.tls.cipher_suites or ())
    for certificate in listener.tls.certificates or ():
        _check_certificate_reference(certificate)


def _check_certificate_reference(certificate: ResourceReference) -> None:
    if certificate.kind not in CERTIFICATE_KINDS:
        raise RpcError(
            f"unsupported certificate kind: \"{certificate.kind}\", must be '{EntryKind.INLINE_CERTIFICATE}'"
        )
    if not certificate.name:
        raise RpcError("certificate reference must have a name")


def _normalize_parents(route: HTTPRouteConfigEntry | TCPRouteConfigEntry) -> list[ResourceReference] | None:
    references = [
        msgspec.structs.replace(reference, kind=reference.kind or EntryKind.API_GATEWAY)
        for reference in route.parents or ()
    ]
    for reference in references:
        if reference.kind != EntryKind.API_GATEWAY:
            raise RpcError(f"unsupported parent kind: \"{reference.kind}\", must be '{EntryKind.API_GATEWAY}'")
    parents = {(item.name, resolve(item.namespace, route.namespace), item.section_name) for item in references}
    if len(parents) < len(references):
        raise RpcError("route parents must be unique")
    return references or None


def normalize_tcp_route(entry: TCPRouteConfigEntry) -> TCPRouteConfigEntry:
    """Return the stored form of a TCP route. Raises RpcError."""
    _require_name(entry.name)
    services = entry.services or []
    if len(services) > 1 and not all(service.weight > 0 for service in services):
        raise RpcError("tcp-route with several services needs a Weight for each")
    if entry.protocol not in ("", UDP):
        raise RpcError(f"Protocol must be empty or '{UDP}'")
    if entry.protocol and (entry.server_names or not all(item.outside or item.refuse for item in services)):
        raise RpcError("a route for UDP has no ServerNames, and its Services must be Outside")
    for service in services:
        if service.refuse and service.name:
            raise RpcError(f'service "{service.name}" has Refuse, which is for a share without a service')
        if problem := port_problem(service.port):
            raise RpcError(f"Services, {problem}")
        if service.limits is not None:
            check_limits(f'service "{service.name}"', service.limits)
    if not all(0 < port <= 65535 for port in entry.ports or ()):
        raise RpcError("Ports must be from 1 to 65535")
    for host in entry.server_names or ():
        if not HOST.fullmatch(host.lower().removeprefix("*.")):
            raise RpcError(f'host "{host}" must be a valid DNS hostname')
    return msgspec.structs.replace(entry, kind=EntryKind.TCP_ROUTE, parents=_normalize_parents(entry), status=Status())


def normalize_http_route(entry: HTTPRouteConfigEntry) -> HTTPRouteConfigEntry:
    """Return the stored form of an HTTP route. Raises RpcError."""
    _require_name(entry.name)
    for host in entry.hostnames or ():
        if host.startswith("*"):
            raise RpcError(f'host "{host}" must not be a wildcard')
    for host in (*(entry.hostnames or ()), *(entry.subdomains or ())):
        if not is_gateway_host(host):
            raise RpcError(f'host "{host}" must be a valid DNS hostname')
    parents = _normalize_parents(entry)
    rules = [_normalize_rule(rule) for rule in entry.rules or ()]
    for number, rule in enumerate(rules):
        for position, match in enumerate(rule.matches or ()):
            problem = _match_problem(match)
            if problem:
                raise RpcError(f"Rule[{number}], Match[{position}], {problem}")
        if problem := _rule_problem(rule):
            raise RpcError(f"Rule[{number}], {problem}")
        for service in rule.services or ():
            if service.limits is not None:
                check_limits(f'Rule[{number}], service "{service.name}"', service.limits)
    return msgspec.structs.replace(
        entry, kind=EntryKind.HTTP_ROUTE, parents=parents, rules=rules or None, status=Status()
    )


def _normalize_rule(rule: HTTPRouteRule) -> HTTPRouteRule:
    matches = [_normalize_match(item) for item in rule.matches or ()]
    services = [
        msgspec.structs.replace(item, weight=item.weight if item.weight > 0 else 1) for item in rule.services or ()
    ]
    filters = rule.filters
    if filters.jwt is not None and not filters.jwt.providers:
        filters = msgspec.structs.replace(filters, jwt=None)
    return msgspec.structs.replace(rule, filters=filters, matches=matches or None, services=services or None)


def _normalize_match(match: HTTPMatch) -> HTTPMatch:
    path = HTTPPathMatch("prefix", "/") if match.path == HTTPPathMatch() else match.path
    return msgspec.structs.replace(match, method=match.method.upper(), path=path)


def _rule_problem(rule: HTTPRouteRule) -> str:
    filters = rule.filters
    if responds_locally(rule) and rule.services:
        return "a rule with a Redirect or a DirectResponse must not have Services"
    if problem := response_problem(filters.redirect, filters.direct_response) or mirrors_problem(filters.mirrors or ()):
        return problem
    if problem := _filters_problem(filters, rule.response_filters) or cors_problem(filters.cors):
        return problem
    if problem := fault_problem(filters.fault) or persistence_problem(filters.session_persistence):
        return problem
    if problem := requirement_problem(filters.jwt):
        return problem
    if filters.retry_filter is not None and (problem := retry_problem(filters.retry_filter.destination)):
        return f"RetryFilter {problem}"
    several = len(rule.services or ()) > 1
    for service in rule.services or ():
        if misplaced := _misplaced_filter(service.filters, several):
            return f'Services, "{service.name}" has a {misplaced}, which has an effect only in the Filters of the rule'
        if service.filters.retry_filter is not None and (
            problem := retry_problem(service.filters.retry_filter.destination)
        ):
            return f'Services, "{service.name}", RetryFilter {problem}'
        if service.refuse and service.name:
            return f'Services, "{service.name}" has Refuse, which is for a share without a service'
        if problem := port_problem(service.port) or _filters_problem(service.filters, service.response_filters):
            return f"Services, {problem}"
        if problem := backend_tls_problem(service.tls, service.outside, service.as_http):
            return f'Services, "{service.name}", {problem}'
    return ""


def _misplaced_filter(filters: HTTPFilters, has_several_services: bool) -> str:
    """Return the name of a service's filter that a gateway only supports for a whole rule, or ""."""
    values: dict[str, object] = {
        "Redirect": filters.redirect,
        "DirectResponse": filters.direct_response,
        "Mirrors": filters.mirrors,
        "CORS": filters.cors,
        "JWT": filters.jwt and filters.jwt.providers,
        "Fault": filters.fault,
        "SessionPersistence": filters.session_persistence,
    }
    if has_several_services:
        # Consul accepts a URLRewrite here too, so only that filter is dropped (`mesh/snapshot/gateway_routes.py`).
        values |= {"TimeoutFilter": filters.timeout_filter, "RetryFilter": filters.retry_filter}
    return next((name for name, value in values.items() if value), "")


def _filters_problem(filters: HTTPFilters, responses: HTTPResponseFilters | None) -> str:
    rewrite = filters.url_rewrite
    if rewrite is not None and (
        problem := authority_problem(rewrite.host)
        or line_problem("Path", rewrite.path)
        or regex_rewrite_problem(rewrite.regex, bool(rewrite.path))
    ):
        return f"URLRewrite, {problem}"
    for field, changes in (("Filters", filters.headers), ("ResponseFilters", responses and responses.headers)):
        for number, change in enumerate(changes or ()):
            if problem := headers_problem(f"{field}.Headers[{number}]", change):
                return problem
    return ""


def _match_problem(match: HTTPMatch) -> str:
    if match.method and (problem := methods_problem((match.method,))):
        return problem.replace("Methods", "Method")
    if problem := _path_problem(match.path):
        return f"Path, {problem}"
    for number, header in enumerate(match.headers or ()):
        if problem := _condition_problem(header, _HEADER_KINDS):
            return f"Headers[{number}], {problem}"
        if header.claim and (header.name != CLAIM_HEADER or header.invert or not all(header.claim)):
            return f'Headers[{number}], a Claim needs the Name "{CLAIM_HEADER}", no empty part and no Invert'
    if sum(1 for header in match.headers or () if header.claim) > MAX_CLAIMS:
        return f"Headers must have at most {MAX_CLAIMS} claims"
    for number, parameter in enumerate(match.query or ()):
        if problem := _condition_problem(parameter, _QUERY_KINDS):
            return f"Query[{number}], {problem}"
    return ""


def _path_problem(path: HTTPPathMatch) -> str:
    if path.match not in _PATH_KINDS:
        return "match type should be one of exact, prefix, or regex"
    if path.match != "regex" and not path.value.startswith("/"):
        return f"{path.match} type match doesn't start with '/': \"{path.value}\""
    if path.match == "below" and re.search("[?#]", path.value):
        return f"below type match has a '?' or '#': \"{path.value}\""  # Envoy would reject all routes.
    return regex_problem(path.value) if path.match == "regex" else ""


def _condition_problem(condition: HTTPHeaderMatch | HTTPQueryMatch, kinds: Sequence[str]) -> str:
    if not condition.name:
        return "missing required Name field"
    if condition.match not in kinds:
        return f"match type should be one of {', '.join(kinds[:-1])}, or {kinds[-1]}"
    return line_problem("Name", condition.name, MAX_PARAMETER_BYTES) or (
        regex_problem(condition.value) if condition.match == "regex" else ""
    )


def _find_pem_block(text: str, label: str) -> bytes:
    """Return the first block of a kind, or nothing. Envoy reads it only if its markers have lines of their own."""
    lines = [line.rstrip() for line in compact_pem(text).decode().split("\n")]
    markers = [number for number, line in enumerate(lines) if line.startswith("-----") and f" {label}-----" in line]
    if len(markers) < 2 or not all(_PEM_MARKER.fullmatch(lines[number]) for number in markers[:2]):
        return b""
    return "\n".join(lines[markers[0] : markers[1] + 1]).encode()


def _load_private_key(pem: bytes) -> Any:
    """Read a key without testing RSA's primes, which takes 0.1 s or more, several times in each compilation."""
    try:
        key = serialization.load_pem_private_key(pem, None, unsafe_skip_rsa_key_validation=True)
    except ValueError:  # Go and Envoy also read PKCS #8 under the label of an elliptic curve's key.
        relabelled = pem.replace(b" EC PRIVATE KEY", b" PRIVATE KEY")
        key = serialization.load_pem_private_key(relabelled, None, unsafe_skip_rsa_key_validation=True)
        if not isinstance(key, ec.EllipticCurvePrivateKey):
            raise
    if isinstance(key, rsa.RSAPrivateKey) and not _is_consistent(key.private_numbers()):
        return serialization.load_pem_private_key(pem, None)  # It is damaged, or has more than two primes.
    return key


def _is_consistent(key: rsa.RSAPrivateNumbers) -> bool:
    """Return whether the numbers of a key belong together; Envoy rejects a listener if they do not."""
    n, e = key.public_numbers.n, key.public_numbers.e
    if key.p * key.q != n or n % 2 == 0 or not 1 < e < n or key.d >= n or key.iqmp >= key.p:
        return False
    return key.iqmp * key.q % key.p == 1 and all(
        prime > 1 and exponent == key.d % (prime - 1) and exponent * e % (prime - 1) == 1
        for prime, exponent in ((key.p, key.dmp1), (key.q, key.dmq1))
    )


def normalize_certificate(entry: InlineCertificateConfigEntry) -> InlineCertificateConfigEntry:
    """Return the stored form of a certificate, which must belong to its key. Raises RpcError."""
    _require_name(entry.name)
    try:
        key = _load_private_key(_find_pem_block(entry.private_key, "PRIVATE KEY"))
    except (ValueError, TypeError, UnsupportedAlgorithm):  # The last: exotic curves.
        raise RpcError("failed to parse private key PEM") from None
    if isinstance(key, rsa.RSAPrivateKey) and key.key_size < 2048:
        raise RpcError("key length must be at least 2048 bits")
    has_known_curve = isinstance(key, ec.EllipticCurvePrivateKey) and isinstance(key.curve, _CURVES)
    if not has_known_curve and not isinstance(key, (rsa.RSAPrivateKey, ed25519.Ed25519PrivateKey)):
        raise RpcError("PrivateKey must be RSA, Ed25519, or on the curve P-224, P-256, P-384 or P-521")
    if not (certificate := _find_pem_block(entry.certificate, "CERTIFICATE")):
        raise RpcError("failed to parse certificate PEM")
    try:
        public: Any = x509.load_pem_x509_certificate(certificate).public_key()
    except (ValueError, UnsupportedAlgorithm):
        raise RpcError("failed to parse certificate: x509: malformed certificate") from None
    if type(public) is not type(key.public_key()):
        raise RpcError("tls: private key type does not match public key type")
    if key.public_key() != public:
        raise RpcError("tls: private key does not match public key")
    return msgspec.structs.replace(entry, kind=EntryKind.INLINE_CERTIFICATE)


def normalize_certificate_files(entry: FileSystemCertificateConfigEntry) -> FileSystemCertificateConfigEntry:
    """Return the stored form of a certificate in files, which only the gateway can read. Raises RpcError."""
    _require_name(entry.name)
    for field, path in (("Certificate", entry.certificate), ("PrivateKey", entry.private_key)):
        if not path.startswith("/") or "\0" in path:
            raise RpcError(f"{field} must be the absolute path of a file on the gateway's machine")
    return msgspec.structs.replace(entry, kind=CERTIFICATE_KINDS[1])


def target_ports(
    route: HTTPRouteConfigEntry | TCPRouteConfigEntry, needs_protocol: bool = False
) -> Iterable[tuple[ServiceRef, str]]:
    """Return a route's distinct target services, each with its port name ("" for the default port).

    With `needs_protocol`, only those that must have the route's protocol.
    """
    services: Iterable[HTTPService | TCPService] = (
        (route.services or ())
        if isinstance(route, TCPRouteConfigEntry)
        else (service for rule in route.rules or () for service in rule.services or ())
    )
    return dict.fromkeys(
        (referred_service(service, route.namespace), service.port)
        for service in services
        if not service.refuse and not (needs_protocol and isinstance(service, HTTPService) and service.as_http)
    )


def hosts_of(route: HTTPRouteConfigEntry) -> list[str]:
    """Return a route's hosts, with wildcards as `*.example.com`; empty means all hosts."""
    return [*(route.hostnames or ()), *(f"*.{domain}" for domain in route.subdomains or ())]


def has_local_responses(route: HTTPRouteConfigEntry | TCPRouteConfigEntry) -> bool:
    """Return whether the gateway responds to some requests itself, so that a route needs no service."""
    if isinstance(route, TCPRouteConfigEntry):
        return any(service.refuse for service in route.services or ())
    return any(
        responds_locally(rule) or any(service.refuse for service in rule.services or ()) for rule in route.rules or ()
    )


def responds_locally(rule: HTTPRouteRule) -> bool:
    """Return whether the gateway responds to all requests of a rule itself."""
    return rule.filters.redirect is not None or rule.filters.direct_response is not None
