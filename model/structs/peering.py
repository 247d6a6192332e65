"""Cluster peering: peers, their secrets and trust bundles, and the calls about them."""

from typing import Annotated

from model.codec.wire import HIDDEN, OMIT, WIRE_OMIT, Name, OwnNamespace, Wire
from model.go.time import GoTime
from model.structs.base import Meta, Query

PENDING = "PENDING"
ESTABLISHING = "ESTABLISHING"
ACTIVE = "ACTIVE"
FAILING = "FAILING"
DELETING = "DELETING"
TERMINATED = "TERMINATED"


class RemoteInfo(Wire, frozen=True):
    """The location of a peer, as it reports it."""

    partition: str = ""
    datacenter: str = ""


class StreamStatus(Wire, frozen=True):
    """The status of the stream with a peer. Only available on the leader.

    Services outside `default` are not exported to a peer without namespaces (`withheld_services`), and not imported
    while this cluster has none (`refused_services`).
    """

    imported_services: list[str] | None = None
    exported_services: list[str] | None = None
    last_heartbeat: GoTime | None = None
    last_receive: GoTime | None = None
    last_send: GoTime | None = None
    withheld_services: Annotated[list[str] | None, OMIT, WIRE_OMIT] = None
    refused_services: Annotated[list[str] | None, OMIT, WIRE_OMIT] = None


class Peering(Wire, frozen=True):
    """A peer. `peer_id`, `peer_server_name` and the addresses are set where this cluster is the one that dials."""

    id: str = ""
    name: str = ""
    partition: Annotated[str, OMIT] = ""
    deleted_at: Annotated[GoTime | None, OMIT] = None
    meta: Annotated[dict[str, str] | None, OMIT] = None
    state: str = ""
    peer_id: Annotated[str, OMIT] = ""
    peer_ca_pems: Annotated[list[str] | None, Name("PeerCAPems"), OMIT] = None
    peer_server_name: Annotated[str, OMIT] = ""
    peer_server_addresses: Annotated[list[str] | None, OMIT] = None
    stream_status: StreamStatus = StreamStatus()
    create_index: int = 0
    modify_index: int = 0
    remote: RemoteInfo = RemoteInfo()
    manual_server_addresses: Annotated[list[str] | None, HIDDEN, WIRE_OMIT] = None
    """The external addresses in its token, such as that of a load balancer."""

    @property
    def addresses_to_dial(self) -> list[str] | None:
        """The external addresses if there are any, whatever addresses the peer has reported for its servers."""
        return self.manual_server_addresses or self.peer_server_addresses


class ServiceConsumers(Wire, frozen=True):
    """The peers and partitions that may use a service."""

    peers: Annotated[list[str] | None, OMIT] = None
    partitions: Annotated[list[str] | None, OMIT] = None


class ResolvedExportedService(Wire, frozen=True):
    """An exported service with all its consumers, however many rules of the configuration entry name it."""

    service: str = ""
    consumers: ServiceConsumers = ServiceConsumers()
    namespace: OwnNamespace = ""


class IndexedExportedServices(Meta, frozen=True):
    """Reply of `Internal.ExportedServices`."""

    services: list[ResolvedExportedService] | None = None


class ImportedService(Wire, frozen=True):
    """A service that a peer exports to this cluster."""

    service: str = ""
    source_peer: Annotated[str, OMIT] = ""
    namespace: OwnNamespace = ""


class IndexedImportedServices(Meta, frozen=True):
    """Reply of `Internal.ImportedServices`."""

    services: list[ImportedService] | None = None


class PeeringSecrets(Wire, frozen=True):
    """The secrets that authenticate a peer: that of its token, used once, and those of streams."""

    peering_id: str = ""
    establishment: str = ""
    pending: str = ""
    active: str = ""


class PeeringTrustBundle(Wire, frozen=True):
    """The root certificates (PEM) for the services of a peer."""

    trust_domain: str = ""
    peer_name: str = ""
    partition: Annotated[str, OMIT] = ""
    root_pems: Annotated[list[str] | None, Name("RootPEMs")] = None
    exported_partition: Annotated[str, OMIT] = ""
    revocations: Annotated[int, HIDDEN, WIRE_OMIT] = 0
    """See `CARoot`."""
    create_index: int = 0
    modify_index: int = 0


class PeeringWrite(Wire, frozen=True):
    """Command that writes a peering, its secrets, or both."""

    peering: Peering | None = None
    secrets: PeeringSecrets | None = None


class PeeringDelete(Wire, frozen=True):
    """Command that deletes a peering with all its imports."""

    id: str = ""


class ConsulPeering(Wire, frozen=True):
    """Command from the log of a Consul server that changes a peering: its type there, and its unchanged message."""

    kind: int = 0
    message: bytes = b""


class PeeringQuery(Query, frozen=True):
    """Arguments of `Peering.List`, `Peering.Read` and `Peering.TrustBundles`."""

    datacenter: str = ""
    name: str = ""
    """A peer's name; for `Peering.TrustBundles`, a service whose callers may come from peers, or "" for all peers."""


class IndexedPeerings(Meta, frozen=True):
    """Reply of `Peering.List` and `Peering.Read`."""

    peerings: list[Peering] | None = None


class IndexedTrustBundles(Meta, frozen=True):
    """Reply of `Peering.TrustBundles`."""

    bundles: list[PeeringTrustBundle] | None = None
    relayed: Annotated[list[PeeringTrustBundle] | None, WIRE_OMIT] = None
    """Those of the peers whose requests mesh gateways relay to the service."""
    further_ports_only: Annotated[list[str] | None, WIRE_OMIT] = None
    """The peers of `bundles` that may not connect to the service's default port."""
    consumers: Annotated[list[PeeringTrustBundle] | None, WIRE_OMIT] = None
    """Those of the peers to which the service itself is exported."""
    relayable: Annotated[dict[str, str] | None, WIRE_OMIT] = None
    """The trust domains, by peer, of all those whose requests some routing may once have relayed to the service."""
    exports_digest: Annotated[str, WIRE_OMIT] = ""
    """Changes with the exports and the trusted peers, but not with the routing."""


class PeeringTokenRequest(Wire, frozen=True):
    """Arguments of `Peering.GenerateToken`, and the body of /v1/peering/token."""

    peer_name: str = ""
    partition: str = ""
    meta: dict[str, str] | None = None
    server_external_addresses: list[str] | None = None
    datacenter: Annotated[str, HIDDEN] = ""
    token: Annotated[str, HIDDEN] = ""


class PeeringTokenResponse(Wire, frozen=True):
    """Reply of `Peering.GenerateToken`."""

    peering_token: str = ""


class PeeringEstablishRequest(Wire, frozen=True):
    """Arguments of `Peering.Establish`, and the body of /v1/peering/establish."""

    peer_name: str = ""
    partition: str = ""
    peering_token: str = ""
    meta: dict[str, str] | None = None
    datacenter: Annotated[str, HIDDEN] = ""
    token: Annotated[str, HIDDEN] = ""


class PeeringDeleteRequest(Wire, frozen=True):
    """Arguments of `Peering.Delete`."""

    name: str = ""
    datacenter: str = ""
    token: str = ""


class ExchangeSecretRequest(Wire, frozen=True):
    """Arguments of `Peering.ExchangeSecret`: the secret of a token, in exchange for that of a stream."""

    peer_id: str = ""
    establishment_secret: str = ""


class ExchangeSecretResponse(Wire, frozen=True):
    """Reply of `Peering.ExchangeSecret`."""

    stream_secret: str = ""


class PeeringToken(Wire, frozen=True):
    """The contents of a peering token, which is base64 of its JSON."""

    ca: list[str] | None = None
    manual_server_addresses: list[str] | None = None
    server_addresses: list[str] | None = None
    server_name: str = ""
    peer_id: str = ""
    establishment_secret: str = ""
    remote: RemoteInfo = RemoteInfo()
