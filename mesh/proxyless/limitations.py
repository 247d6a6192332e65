"""The central settings that gRPC cannot follow. Those that could refuse a call close the server or the target."""

from collections.abc import Iterator

from mesh.extensions.builtin import Lambda
from mesh.extensions.rules import KINDS, decode_arguments, may_refuse_calls, version_matches
from mesh.proxy_code import UNPRIVILEGED
from mesh.services.central_defaults import DECLARED_PROTOCOLS, PORT_PROTOCOLS, UPSTREAM_ROUTERS
from mesh.services.native import CALLS_FAIL, DENIES_ALL
from mesh.snapshot.calls.limits import UNLIMITED
from mesh.snapshot.draft import Draft, request_normalization, tls_versions
from mesh.snapshot.extensions import upstream_extensions
from mesh.snapshot.inbound import CUSTOM_LISTENER
from mesh.snapshot.settings import Settings
from model.go.weak_decode import WeakError
from model.structs.catalog import EnvoyExtension
from model.structs.config_entries import MeshTLSConfig

_FOLLOWED_KEYS = ("protocol", PORT_PROTOCOLS, DECLARED_PROTOCOLS, UPSTREAM_ROUTERS, UNPRIVILEGED)
_TIMEOUT = "local_request_timeout_ms"
_Limitation = tuple[str, bool]
"""A setting, and whether it closes."""


def check_settings(draft: Draft, direction: str) -> bool:
    """Report those for "inbound" or "outbound" calls; returns whether calls may pass."""
    is_inbound = direction == "inbound"
    limitations = [
        *_list_extensions(draft, direction),
        *_list_tls_bounds(draft, is_inbound),
        *(_list_server_settings(draft) if is_inbound else _list_upstream_settings(draft)),
    ]
    consequence = DENIES_ALL if is_inbound else CALLS_FAIL
    for setting, closes in limitations:
        draft.add_problem(f"{consequence}gRPC cannot enforce {setting}" if closes else f"{setting} has no effect")
    return not any(closes for _, closes in limitations)


def _list_extensions(draft: Draft, direction: str) -> Iterator[_Limitation]:
    for extensions in (draft.service.proxy.envoy_extensions, *(item.envoy_extensions for item in draft.policies)):
        for extension in extensions or ():
            try:
                if version_matches(extension.consul_version, draft.registration.consul_version):
                    yield from _check_extension(extension, direction)
            except (KeyError, WeakError, ValueError):  # It is from a later release.
                yield f"the extension {extension.name[:100]}", True


def _check_extension(extension: EnvoyExtension, direction: str) -> Iterator[_Limitation]:
    arguments = decode_arguments(extension)
    if may_refuse_calls(arguments, direction):
        yield f"the extension {extension.name}", True
    elif direction == "inbound" and not arguments.upstream and not may_refuse_calls(arguments, "outbound"):
        yield f"the extension {extension.name}", extension.required


def _list_tls_bounds(draft: Draft, is_inbound: bool) -> Iterator[_Limitation]:
    """gRPC accepts TLS 1.2 and 1.3 with its library's defaults, and rejects all parameters."""
    tls = draft.mesh.tls or MeshTLSConfig()
    versions = tls_versions(tls.incoming if is_inbound else tls.outgoing)
    for name, is_set, closes in (
        ("TLSMinVersion", versions.minimum == "TLSv1_3", True),
        ("CipherSuites", versions.ciphers, True),
        ("ECDHCurves", versions.groups, True),
        ("TLSMaxVersion", versions.maximum not in ("", "TLS_AUTO", "TLSv1_3"), False),
    ):
        if is_set:
            yield f"the mesh's {name}", closes


def _list_server_settings(draft: Draft) -> Iterator[_Limitation]:
    proxy, normalization = draft.service.proxy, request_normalization(draft.mesh)
    if draft.settings.string(CUSTOM_LISTENER):
        yield CUSTOM_LISTENER, True
    lifted = [_TIMEOUT] if draft.settings.milliseconds(_TIMEOUT) in (0, UNLIMITED) else []
    followed = *_FOLLOWED_KEYS, *lifted, CUSTOM_LISTENER
    yield from ((key[:100], False) for key in proxy.config or () if key not in followed)
    if proxy.access_logs.enabled:
        yield "AccessLogs", False
    if proxy.expose.checks or proxy.expose.paths:
        yield "Expose", False
    if normalization is not None and normalization.headers_with_underscores_action not in ("", "ALLOW"):
        yield "the mesh's HeadersWithUnderscoresAction", True


def _list_upstream_settings(draft: Draft) -> Iterator[_Limitation]:
    for upstream in draft.upstreams:
        settings = Settings(upstream.config, "", lambda _: None)
        keys = "envoy_listener_json", "envoy_cluster_json", "balance_outbound_connections"
        yield from ((key, False) for key in keys if settings.string(key))
        for extension in upstream_extensions(upstream):
            if KINDS.get(extension.name) is Lambda:
                yield f"the extension {extension.name}", True
