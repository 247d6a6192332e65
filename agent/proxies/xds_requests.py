"""What the agent reads from the requests of Envoys."""

from collections.abc import Mapping
from typing import Protocol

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


def format_version(build: _Build) -> str:
    """Return the version of an Envoy, "" if it sent none, and its TLS library if that is not the usual one."""
    version = build.version
    if not version.major_number:
        return ""
    library = build.metadata.fields["ssl.version"].string_value
    number = f"{version.major_number}.{version.minor_number}.{version.patch}"
    return f"{number}+{library}" if library not in ("", "BoringSSL") else number


class _Value(Protocol):
    string_value: str


class _Struct(Protocol):
    fields: Mapping[str, _Value]
    """Returns an empty value for a missing key."""


class Node(Protocol):
    """What an Envoy says about itself."""

    id: str
    metadata: _Struct
    user_agent_build_version: _Build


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


def read_namespace(node: Node) -> Stored:
    """Return the namespace that an Envoy declares."""
    return stored(node.metadata.fields["namespace"].string_value)
