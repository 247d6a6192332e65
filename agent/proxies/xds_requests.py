"""What the agent reads from the requests of Envoys."""

from collections.abc import Mapping, Sequence
from typing import Protocol

from mesh.envoy.bootstrap.config import HAS_INTERNAL_LISTENERS, LOADS_ON_FIRST_CALL
from mesh.envoy.versions import FIRST_CALLS, INTERNAL_LISTENERS, NO_WASM, WASM_RUNTIME
from model.namespaces import Stored, stored


class _Version(Protocol):
    major_number: int
    minor_number: int
    patch: int


class _Build(Protocol):
    version: _Version

    @property
    def metadata(self) -> "_Struct":
        """Build metadata, such as `ssl.version`, the TLS library."""


class _Value(Protocol):
    string_value: str


class _Struct(Protocol):
    fields: Mapping[str, _Value]
    """Returns an empty value for a missing key."""


class _Extension(Protocol):
    name: str


class Node(Protocol):
    """What an Envoy says about itself."""

    id: str
    metadata: _Struct
    user_agent_build_version: _Build
    extensions: Sequence[_Extension]


class _Status(Protocol):
    message: str


class DeltaRequest(Protocol):
    """The fields that are read from a `DeltaDiscoveryRequest`; the generated modules have no types."""

    node: Node
    type_url: str
    resource_names_subscribe: list[str]
    resource_names_unsubscribe: list[str]
    initial_resource_versions: dict[str, str]
    response_nonce: str
    error_detail: _Status

    def HasField(self, name: str) -> bool:
        """Return whether a message field is set."""


def format_version(node: Node) -> str:
    """Return the version of an Envoy, "" if it sent none. Each of its variants follows a `+`."""
    build = node.user_agent_build_version
    version = build.version
    if not version.major_number:
        return ""
    parts = [f"{version.major_number}.{version.minor_number}.{version.patch}"]
    if (library := build.metadata.fields["ssl.version"].string_value) not in ("", "BoringSSL"):
        parts.append(library)
    if node.extensions and not any(extension.name == WASM_RUNTIME for extension in node.extensions):
        parts.append(NO_WASM)
    if node.metadata.fields[HAS_INTERNAL_LISTENERS].string_value:
        parts.append(INTERNAL_LISTENERS)
    if node.metadata.fields[LOADS_ON_FIRST_CALL].string_value:
        parts.append(FIRST_CALLS)
    return "+".join(parts)


def read_namespace(node: Node) -> Stored:
    """Return the namespace that an Envoy declares."""
    return stored(node.metadata.fields["namespace"].string_value)
