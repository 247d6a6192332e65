"""The messages of the replication stream between peers, compatible with those of Consul's clusters.

Each side subscribes to kinds of resources. It receives them, now and whenever they change, and acknowledges each with
a request that has its nonce, and an error if the resource is invalid.
"""

from typing import Annotated, Any, TypeVar

from model.codec.protobuf import Message
from model.codec.wire import Name, Wire
from model.structs.catalog import CheckServiceNode, PeeredCallers, PeeredDecisions, PeeredPort, ServicePort
from model.structs.messages import catalog_messages, peering_messages
from model.structs.peering import ExchangeSecretRequest, ExchangeSecretResponse, RemoteInfo

W = TypeVar("W", bound=Wire)

_TYPES = "type.googleapis.com/hashicorp.consul.internal."
SERVICES = _TYPES + "peerstream.ExportedServiceList"
SERVICE = _TYPES + "peerstream.ExportedService"
BUNDLE = _TYPES + "peering.PeeringTrustBundle"
ADDRESSES = _TYPES + "peering.PeeringServerAddresses"
"""The kinds of resources, by their URLs."""
UPSERT = 1


class Open(Wire, frozen=True):
    """The first message of the peer that dialled. `generation` is lictor's own field; 0 for none."""

    generation: int = 0
    peer_id: str = ""
    remote: RemoteInfo | None = None
    stream_secret: str = ""


class Problem(Wire, frozen=True):
    """The reason why a resource is invalid; `code` is one of gRPC's."""

    code: int = 0
    message: str = ""


class Request(Wire, frozen=True):
    """Subscribes to a kind of resource or, if it has a nonce, acknowledges a resource.

    A subscription says whether its sender `has_namespaces`, and its `generation`, which are lictor's own fields.
    """

    error: Problem | None = None
    generation: int = 0
    has_namespaces: bool = False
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


# Only these fields of an instance are sent to a peer, or accepted from one. Numbers from 1000 are lictor's own.
_DECISIONS = Message(PeeredDecisions, allowed=1, by_request=2, denied=3, source_namespace=4)
_PEER_META = catalog_messages.PEER_META.extend(
    ports=(1000, Message(PeeredPort, port=1, name=2, default=3, protocol=4)),
    callers=(1001, Message(PeeredCallers, names=1)),
    decisions=(1002, _DECISIONS),
    namespace_decisions=(1003, _DECISIONS),
)
_SERVICE = catalog_messages.SERVICE.select(
    *("kind", "id", "service", "tags", "address", "meta", "port", "weights", "enable_tag_override"),
    *("tagged_addresses", "socket_path", "enterprise_meta", "locality"),
    proxy=catalog_messages.PROXY.select("destination_service_name", "destination_service_id"),
    connect=catalog_messages.CONNECT.select("native", peer_meta=_PEER_META),
).extend(ports=(20, Message(ServicePort, port=1, name=2, default=3)))  # Since Consul 1.22.
_INSTANCE = catalog_messages.INSTANCE.select(
    node=catalog_messages.NODE.select("id", "node", "address", "datacenter", "tagged_addresses", "meta"),
    service=_SERVICE,
    checks=catalog_messages.CHECK.select(
        *("node", "check_id", "name", "status", "notes", "output", "service_id", "service_name", "service_tags"),
        *("type", "enterprise_meta"),
    ),
)
_CONTENT = Message(Content, type_url=1, value=2)
_PROBLEM = Message(Problem, code=1, message=2)
_MESSAGES: dict[type, Message[Any]] = {
    message.cls: message
    for message in (
        Message(
            PeerMessage,
            open=(1, Message(Open, peer_id=1, stream_secret=2, remote=(3, peering_messages.REMOTE), generation=1000)),
            request=(
                2,
                Message(
                    Request,
                    peer_id=1,
                    response_nonce=2,
                    resource_url=3,
                    error=(5, _PROBLEM),
                    has_namespaces=1000,
                    generation=1001,
                ),
            ),
            response=(
                3,
                Message(Response, nonce=1, resource_url=2, resource_id=3, resource=(4, _CONTENT), operation=5),
            ),
            terminated=(4, Message(Nothing)),
            heartbeat=(5, Message(Nothing)),
        ),
        Message(ServiceNames, services=1),
        Message(Instances, nodes=(1, _INSTANCE)),
        Message(ServerAddresses, addresses=1),
        peering_messages.BUNDLE.select("trust_domain", "root_pems", "exported_partition", "revocations"),
        Message(ExchangeSecretRequest, peer_id=1, establishment_secret=2),
        Message(ExchangeSecretResponse, stream_secret=1),
    )
}


def encode(value: Wire) -> bytes:
    """Encode a message or a resource."""
    return _MESSAGES[type(value)].encode(value)


def decode(cls: type[W], data: bytes) -> W:
    """Decode a message or a resource. Raises ProtobufError."""
    value: W = _MESSAGES[cls].decode(data)
    return value
