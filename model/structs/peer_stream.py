"""The messages of the replication stream between peers, compatible with those of Consul's clusters.

Each side subscribes to kinds of resources. It receives them, now and whenever they change, and acknowledges each with
a request that has its nonce, and an error if the resource is invalid.
"""

from typing import Annotated, TypeVar

from model.codec.protobuf_structs import StructCodec
from model.codec.wire import Name, Wire
from model.structs.catalog import (
    CheckServiceNode,
    ConnectProxyConfig,
    HealthCheck,
    Node,
    NodeService,
    PeeredCallers,
    PeeredDecisions,
    PeeredPort,
    PeeringServiceMeta,
    ServiceAddress,
    ServiceConnect,
    ServicePort,
    Weights,
)
from model.structs.peering import (
    ExchangeSecretRequest,
    ExchangeSecretResponse,
    PeeringTrustBundle,
    RemoteInfo,
)

W = TypeVar("W", bound=Wire)

_TYPES = "type.googleapis.com/hashicorp.consul.internal."
SERVICES = _TYPES + "peerstream.ExportedServiceList"
SERVICE = _TYPES + "peerstream.ExportedService"
BUNDLE = _TYPES + "peering.PeeringTrustBundle"
ADDRESSES = _TYPES + "peering.PeeringServerAddresses"
"""The kinds of resources, by their URLs."""
UPSERT = 1


class Open(Wire, frozen=True):
    """The first message of the peer that dialled."""

    peer_id: str = ""
    remote: RemoteInfo | None = None
    stream_secret: str = ""


class Problem(Wire, frozen=True):
    """The reason why a resource is invalid; `code` is one of gRPC's."""

    code: int = 0
    message: str = ""


class Request(Wire, frozen=True):
    """Subscribes to a kind of resource or, if it has a nonce, acknowledges a resource."""

    error: Problem | None = None
    peer_id: str = ""
    resource_url: Annotated[str, Name("ResourceURL")] = ""
    response_nonce: str = ""


class Content(Wire, frozen=True):
    """An encoded resource."""

    type_url: str = ""
    value: bytes = b""


class Response(Wire, frozen=True):
    """A new or changed resource."""

    nonce: str = ""
    operation: int = UPSERT
    resource: Content | None = None
    resource_id: str = ""
    resource_url: Annotated[str, Name("ResourceURL")] = ""


class Nothing(Wire, frozen=True):
    """A message without fields."""


class PeerMessage(Wire, frozen=True):
    """One message; one of the fields is set."""

    heartbeat: Nothing | None = None
    open: Open | None = None
    request: Request | None = None
    response: Response | None = None
    terminated: Nothing | None = None


class ServiceNames(Wire, frozen=True):
    """The names of all exported services; others are removed."""

    services: list[str] | None = None


class Instances(Wire, frozen=True):
    """All instances of a service, or of the proxies through which it is reached."""

    nodes: list[CheckServiceNode] | None = None


class ServerAddresses(Wire, frozen=True):
    """The addresses at which the sender's servers can be dialled."""

    addresses: list[str] | None = None


_MESSAGES = StructCodec(
    {
        PeerMessage: {"open": 1, "request": 2, "response": 3, "terminated": 4, "heartbeat": 5},
        Open: {"peer_id": 1, "stream_secret": 2, "remote": 3},
        RemoteInfo: {"partition": 1, "datacenter": 2},
        Request: {"peer_id": 1, "response_nonce": 2, "resource_url": 3, "error": 5},
        Problem: {"code": 1, "message": 2},
        Response: {"nonce": 1, "resource_url": 2, "resource_id": 3, "resource": 4, "operation": 5},
        Content: {"type_url": 1, "value": 2},
        Nothing: {},
        ServiceNames: {"services": 1},
        Instances: {"nodes": 1},
        ServerAddresses: {"addresses": 1},
        PeeringTrustBundle: {"trust_domain": 1, "root_pems": 4, "exported_partition": 5},
        ExchangeSecretRequest: {"peer_id": 1, "establishment_secret": 2},
        ExchangeSecretResponse: {"stream_secret": 1},
        CheckServiceNode: {"node": 1, "service": 2, "checks": 3},
        Node: {"id": 1, "node": 2, "address": 3, "datacenter": 4, "tagged_addresses": 5, "meta": 6},
        NodeService: {
            "kind": 1,
            "id": 2,
            "service": 3,
            "tags": 4,
            "address": 5,
            "meta": 6,
            "port": 7,
            "weights": 8,
            "enable_tag_override": 9,
            "proxy": 11,
            "connect": 12,
            "tagged_addresses": 15,
            "socket_path": 17,
            "ports": 20,  # Since Consul 1.22.
        },
        ServicePort: {"port": 1, "name": 2, "default": 3},
        Weights: {"passing": 1, "warning": 2},
        ServiceAddress: {"address": 1, "port": 2},
        ConnectProxyConfig: {"destination_service_name": 1, "destination_service_id": 2},
        ServiceConnect: {"native": 1, "peer_meta": 4},
        PeeringServiceMeta: {
            "sni": 1,
            "spiffe_id": 2,
            "protocol": 3,
            "ports": 1000,
            "callers": 1001,
            "decisions": 1002,
        },
        PeeredCallers: {"names": 1},
        PeeredDecisions: {"allowed": 1, "by_request": 2, "denied": 3},
        PeeredPort: {"port": 1, "name": 2, "default": 3, "protocol": 4},
        HealthCheck: {
            "node": 1,
            "check_id": 2,
            "name": 3,
            "status": 4,
            "notes": 5,
            "output": 6,
            "service_id": 7,
            "service_name": 8,
            "service_tags": 9,
            "type": 12,
        },
    }
)


def encode(value: Wire) -> bytes:
    """Encode a message or a resource."""
    return _MESSAGES.encode(value)


def decode(cls: type[W], data: bytes) -> W:
    """Decode a message or a resource. Raises ProtobufError."""
    return _MESSAGES.decode(cls, data)
