"""Validates the settings shared by gateway routes and mesh routes: redirects, mirrors, faults and so on.

Functions return a description of the problem, or "".
"""

import re
from collections.abc import Sequence

from cryptography import x509

from mesh.headers import line_problem
from mesh.services.ports import port_problem
from model.go.durations import SECOND
from model.structs.routing import (
    BackendTLS,
    HTTPDirectResponse,
    HTTPFault,
    HTTPMirror,
    HTTPRedirect,
    SessionPersistence,
)

_LABEL = r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?"
HOST = re.compile(rf"{_LABEL}(\.{_LABEL})*")
"""A lowercase host name."""
TOKEN = re.compile(r"[A-Za-z0-9!#$%&'*+.^_`|~-]{1,256}")
"""The name of a method, a header or a cookie."""
_URI = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*://[!-~]{1,2048}")
_REDIRECTS = (301, 302, 303, 307, 308)
MAX_BODY_BYTES = 4096
"""Maximum size of a direct response: Envoy rejects all routes if one is longer."""


def host_problem(host: str) -> str:
    """Return what is wrong with an optional host name."""
    return f'host "{host}" must be a valid DNS hostname' if host and not HOST.fullmatch(host.lower()) else ""


def authority_problem(authority: str) -> str:
    """Return what is wrong with an optional host name, which may have a port."""
    return host_problem(re.sub(r"(?<=.):[0-9]{1,5}\Z", "", authority))


def response_problem(redirect: HTTPRedirect | None, response: HTTPDirectResponse | None) -> str:
    """Return what is wrong with the redirect or the direct response of a route."""
    if redirect is not None and response is not None:
        return "Redirect and DirectResponse cannot both be set"
    if redirect is not None and (problem := _redirect_problem(redirect)):
        return f"Redirect, {problem}"
    if response is None:
        return ""
    if not 200 <= response.status <= 599:
        return f"DirectResponse, Status must be from 200 to 599, not {response.status}"
    if len(response.body.encode()) > MAX_BODY_BYTES:
        return f"DirectResponse, Body must have at most {MAX_BODY_BYTES} bytes"
    return ""


def _redirect_problem(redirect: HTTPRedirect) -> str:
    if redirect.status and redirect.status not in _REDIRECTS:
        return f"Status must be one of {', '.join(map(str, _REDIRECTS))}"
    if redirect.scheme not in ("", "http", "https"):
        return "Scheme must be http or https"
    if not 0 <= redirect.port <= 65535:
        return "Port must be from 1 to 65535"
    if redirect.path and not redirect.path.startswith("/"):
        return f"Path doesn't start with '/': \"{redirect.path}\""  # It would become part of the host name.
    return line_problem("Path", redirect.path) or host_problem(redirect.host)


def mirrors_problem(mirrors: Sequence[HTTPMirror]) -> str:
    """Return what is wrong with the services that get copies of requests."""
    for mirror in mirrors:
        if not mirror.name:
            return "Mirrors, missing required Name field"
        if not 0 <= mirror.percent <= 100:
            return "Mirrors, Percent must be from 0 to 100"
        if problem := port_problem(mirror.port) or backend_tls_problem(mirror.tls, mirror.outside):
            return f"Mirrors, {problem}"
    return ""


def fault_problem(fault: HTTPFault | None) -> str:
    """Return what is wrong with the faults of a route."""
    if fault is None:
        return ""
    if fault.delay < 0 or not (fault.delay or fault.status or fault.grpc_status):
        return "Fault needs a Delay above 0 or a Status"
    if fault.grpc_status and (fault.status or not 0 < fault.grpc_status <= 16):
        return "Fault, GRPCStatus must be from 1 to 16, and cannot be set with Status"
    if fault.status and not 200 <= fault.status <= 599:
        return f"Fault, Status must be from 200 to 599, not {fault.status}"
    if not (0 <= fault.delay_percent <= 100 and 0 <= fault.status_percent <= 100):
        return "Fault, DelayPercent and StatusPercent must be from 0 to 100"
    return ""


def persistence_problem(persistence: SessionPersistence | None) -> str:
    """Return what is wrong with the session persistence of a route."""
    if persistence is None:
        return ""
    if bool(persistence.cookie) == bool(persistence.header):
        return "SessionPersistence needs either a Cookie or a Header"
    if not TOKEN.fullmatch(name := persistence.cookie or persistence.header):
        return f'SessionPersistence, "{name[:256]}" is not the name of a cookie or header'
    if persistence.lifetime and (persistence.header or persistence.lifetime < SECOND):
        return "SessionPersistence, Lifetime is for a Cookie, and must be at least 1s"
    return ""


def backend_tls_problem(tls: BackendTLS | None, is_outside: bool, as_http: bool = False) -> str:
    """Return what is wrong with TLS to a service; see `HTTPService` for the other arguments."""
    if tls is None:
        return ""
    if not is_outside and not (as_http and tls.insecure_skip_verify):
        return "TLS is for services that are Outside: those in the mesh are called with its mutual TLS"
    if tls.http2 and is_outside:
        return "TLS, HTTP2 is for services in the mesh: one that is Outside gets the protocol of its service-defaults"
    if tls.insecure_skip_verify and (tls.ca_certificates or tls.subject_alt_names):
        return "TLS, InsecureSkipVerify excludes CACertificates and SubjectAltNames"
    if tls.insecure_skip_verify and not tls.sni:
        return ""
    if not HOST.fullmatch(tls.sni.lower()) or len(tls.sni) > 253:
        return "TLS, SNI must be a valid DNS hostname"
    for name in tls.subject_alt_names or ():
        if not HOST.fullmatch(name.lower().removeprefix("*.")) and not _URI.fullmatch(name):
            return f'TLS, SubjectAltNames, "{name[:256]}" is neither a DNS hostname nor a URI'
    problem = authorities_problem(tls.ca_certificates) if tls.ca_certificates else ""
    return problem and f"TLS, CACertificates {problem}"


def authorities_problem(text: str) -> str:
    """Return what is wrong with a bundle of CA certificates."""
    try:
        x509.load_pem_x509_certificates(text.encode())
    except (ValueError, x509.InvalidVersion):
        return "must be certificates in PEM format"
    return ""
