"""CORS, faults and session persistence, which are common to gateway routes and mesh routes."""

import hashlib
import re
from collections.abc import Iterable, Iterator

import msgspec

from mesh.extensions.rules import STICKY
from mesh.naming import NO_CLUSTER
from mesh.requests import CorsPolicy, Fault, HeaderMatch, Persistence, Route
from mesh.snapshot.parts import HttpProxy
from model.go.durations import SECOND
from model.structs.routing import HTTPCors, HTTPFault, RegexRewrite, SessionPersistence


def compose_cors(config: HTTPCors | None) -> CorsPolicy | None:
    """Convert the CORS policy of an entry. A `*` in the host of an origin stands for any number of labels."""
    if config is None:
        return None
    origins = (".*" if item == "*" else re.escape(item).replace(r"\*", "[^/:]+") for item in config.allow_origins or ())
    return CorsPolicy(
        origins=(*origins, *(config.origin_patterns or ())),
        methods=tuple(config.allow_methods or ()),
        headers=tuple(config.allow_headers or ()),
        exposed_headers=tuple(config.expose_headers or ()),
        credentials=config.allow_credentials,
        max_age=config.max_age // SECOND,
        forwards_preflights=config.forward_preflights,
    )


def compose_regex_rewrite(config: RegexRewrite | None) -> tuple[str, str] | None:
    """Convert the rewriting of paths by an expression."""
    return None if config is None else (config.pattern, config.substitution)


def compose_fault(config: HTTPFault | None) -> Fault | None:
    """Convert the faults of an entry."""
    if config is None:
        return None
    return Fault(config.delay / SECOND, config.delay_percent, config.status, config.status_percent, config.grpc_status)


def compose_persistence(config: SessionPersistence | None) -> Persistence | None:
    """Convert the session persistence of an entry."""
    if config is None:
        return None
    return Persistence(config.cookie, config.header, config.lifetime / SECOND)


def with_filters(proxy: HttpProxy, routes: Iterable[Route]) -> HttpProxy:
    """Return a proxy with the filters that its routes need."""
    routes = list(routes)
    return msgspec.structs.replace(
        proxy,
        cors=any(route.cors is not None for route in routes),
        faults=any(route.fault is not None for route in routes),
        persistence=any(route.persistence is not None for route in routes)
        or any(extension.name == STICKY for route in routes for extension in route.extensions),
    )


def pin_shares(routes: Iterable[Route]) -> Iterator[Route]:
    """Yield the routes, preceding each that splits persistent sessions with one route per share.

    A proxy chooses the cluster first, and only then looks at a session's endpoint. So a second cookie names the share.
    """
    for route in routes:
        persistence = route.persistence
        if persistence is None or not persistence.cookie or len(route.clusters) < 2:
            yield route
            continue
        attributes = "; Path=/; HttpOnly" + (f"; Max-Age={persistence.lifetime:.0f}" if persistence.lifetime else "")
        shares = []
        for share in route.clusters:
            if share.cluster != NO_CLUSTER:
                cookie = f"{persistence.cookie}-share={hashlib.sha256(share.cluster.encode()).hexdigest()[:12]}"
                has_cookie = HeaderMatch("cookie", regex=f"(.*; ?)?{re.escape(cookie)}(;.*)?")
                match = msgspec.structs.replace(route.match, headers=(*route.match.headers, has_cookie))
                yield msgspec.structs.replace(route, match=match, clusters=(share,))
                added = (*share.response_headers.add, ("set-cookie", cookie + attributes))
                share = msgspec.structs.replace(
                    share, response_headers=msgspec.structs.replace(share.response_headers, add=added)
                )
            shares.append(share)
        yield msgspec.structs.replace(route, clusters=tuple(shares))
