"""Prepares the filter chains of a finished listener for their retirement."""

import functools
import hashlib
from collections.abc import Sequence

import msgspec
from envoy.extensions.filters.http.lua.v3 import lua_pb2
from envoy.extensions.filters.network.http_connection_manager.v3 import http_connection_manager_pb2

from mesh import naming
from mesh.envoy.chain_matcher import chain_matcher
from mesh.envoy.messages import ADS, Message, encode_resource, extension_config, pack
from mesh.envoy.resource import Resource
from mesh.envoy.retention.admissions import Admission, ListenerLayout
from mesh.envoy.retention.guards import is_guard
from mesh.envoy.versions import RETIRED_CHAINS, Release
from mesh.services.pod_addresses import ANY_PORT
from mesh.snapshot.parts import Listener
from mesh.snapshot.revocations import Revocations

_Manager = http_connection_manager_pb2.HttpConnectionManager
_NO_SCRIPT = pack(lua_pb2.Lua())
_HANDOVER_SLOT = http_connection_manager_pb2.HttpFilter(
    config_discovery={
        "config_source": ADS,
        "default_config": _NO_SCRIPT,
        "apply_default_config_without_warming": True,
        "type_urls": [_NO_SCRIPT.type_url],
    }
)
_HANDOVER_SCRIPT = "function envoy_on_request(request) request:streamInfo():drainConnectionUponCompletion() end"


def prepare_chains(
    message: Message, listener: Listener, admissions: Sequence[Admission], release: Release, is_counted: bool
) -> ListenerLayout:
    """Name the chains by their contents, and let a matcher choose among them if the release can retire them."""
    can_retire = release >= RETIRED_CHAINS
    if can_retire and listener.default is not None:  # Envoy has room for only one version of a default chain.
        message.filter_chains.append(message.default_filter_chain)
        message.ClearField("default_filter_chain")
    chains = []
    for chain, admission in zip(message.filter_chains, admissions, strict=False):
        mark_revocations(chain, admission.revocations)
        # With other excepted ports it is another chain, so that the ports of its connections stay known.
        excepted = repr(admission.excepted_ports) if can_retire and admission.excepted_ports else ""
        chain.name = _digest((listener.name + excepted).encode() + chain.SerializeToString(deterministic=True))
        guards = _digest_guards(chain.filters)
        if admission.is_http:
            packed = chain.filters[-1].typed_config
            manager = _Manager.FromString(packed.value)
            guards += _digest_guards(manager.http_filters)
            if can_retire:
                first = _Manager(http_filters=[_HANDOVER_SLOT])
                first.http_filters[0].name = naming.handover_filter(chain.name)
                packed.value = first.SerializeToString() + packed.value  # A parser joins the two lists.
        guarded = msgspec.structs.replace(admission, guards=(*admission.guards, *guards)) if guards else admission
        chains.append((chain.name, guarded))
    settings = _digest_settings(message)
    if can_retire or _needs_matcher(listener):
        # The chains' own conditions then only inform tools.
        message.filter_chain_matcher.CopyFrom(chain_matcher(listener, [name for name, _ in chains]))
    role = f"{listener.direction} {listener.name.partition(':')[0]} {listener.upstream}"
    return ListenerLayout(settings, role, listener.port, tuple(chains), can_retire, is_counted)


def mark_revocations(message: Message, revocations: Revocations) -> None:
    """Make a chain or a cluster another one for Envoy with each revocation, so that its connections are not reused."""
    if counts := " ".join(f"{peer}:{count}" for peer, count in revocations if count):
        message.metadata.filter_metadata["lictor.roots"]["revocations"] = counts


def _needs_matcher(listener: Listener) -> bool:
    """Return whether the chains' own conditions cannot say which connections are theirs."""
    if listener.is_transparent:
        return any(chain.port or chain.pods or chain.other_ports for chain in listener.chains)
    return any(ANY_PORT in chain.server_names for chain in listener.chains)


def _digest(content: bytes) -> str:
    return hashlib.blake2b(content, digest_size=8).hexdigest()


def _digest_settings(message: Message) -> str:
    fields = {field.name: value for field, value in message.ListFields() if "filter_chain" not in field.name}
    return _digest(type(message)(**fields).SerializeToString(deterministic=True))


def _digest_guards(filters: Sequence[Message]) -> list[str]:
    return [_digest(item.SerializeToString(deterministic=True)) for item in filters if is_guard(item)]


@functools.lru_cache(4096)
def handover_resource(name: str) -> Resource:
    """Return the filter of a retired chain for HTTP: after a request, the caller moves to a new connection.

    Otherwise, pooled connections would never get the new settings. Streams that are open continue.
    """
    script = lua_pb2.Lua(default_source_code={"inline_string": _HANDOVER_SCRIPT})
    return encode_resource(name, extension_config(name, script))
