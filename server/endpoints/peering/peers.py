"""Peering: creates tokens for other clusters, connects with theirs, and lists peers."""

import asyncio
import base64
import hashlib
import hmac
import ipaddress
import re
import ssl
from operator import attrgetter

import msgspec

from mesh import naming
from mesh.exports import consuming_peers, uses_mesh_gateways
from mesh.identity import certificates
from mesh.identity.certificates import CertificateError
from mesh.services.metadata import pairs_problem
from mesh.snapshot.endpoints import endpoints_of
from model.commands import CommandType
from model.errors import CaNotReady, PeeringDisabled, RpcError, SecretExchangeFailed, WrongPeeringSecret
from model.feature_gates import FULL_EXPORTS
from model.generations import PROMOTE
from model.go.durations import SECOND
from model.go.errors import format_address
from model.go.json import JsonError, decode_base64, decode_json, encode_json
from model.go.time import GoTime
from model.kinds import EntryKind, ServiceKind
from model.namespaces import DEFAULT_PARTITION
from model.store import topics
from model.store.watches import Watch
from model.structs.catalog import ServiceRef
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.config_entries import ExportedServicesConfigEntry
from model.structs.peer_stream import decode, encode
from model.structs.peering import (
    ACTIVE,
    DELETING,
    ESTABLISHING,
    FAILING,
    PENDING,
    TERMINATED,
    ExchangeSecretRequest,
    ExchangeSecretResponse,
    IndexedPeerings,
    IndexedTrustBundles,
    Peering,
    PeeringDelete,
    PeeringDeleteRequest,
    PeeringEstablishRequest,
    PeeringQuery,
    PeeringSecrets,
    PeeringToken,
    PeeringTokenRequest,
    PeeringTokenResponse,
    PeeringTrustBundle,
    PeeringWrite,
    RemoteInfo,
)
from model.structs.trust import IndexedPeeringDeletions
from rpc.contexts import trusting_context
from rpc.grpc import client
from rpc.grpc.status import CallError, Code
from server.endpoints.peering.exports import find_callers
from server.peering_port import EXCHANGE
from server.query.authorizer import authorizer, scope
from server.query.context import Context
from server.query.registry import read, write
from server.query.writes import propose, serialize_writes, write_metadata
from server.state import peering_deletions
from server.state.feature_gates import gates_index, is_enabled
from server.state.generation import is_held
from server.state.peerings import Peerings

MAX_TOKEN = 256 << 10
MAX_ADDRESSES = 64
MAX_ATTEMPTS = 3
"""Attempts over all addresses of a token, with a short delay between them."""
MAX_GATEWAY_ATTEMPTS = 12
"""Attempts while an address leads to a follower, or our own gateways may not have their route to the peer yet."""
PAUSE = 0.5
HELD_BY_COPY = f"this cluster is a restored copy, and leaves its original's peerings alone until `{PROMOTE}` is run"
_NAME = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")
_HOST = re.compile(r"\w([\w.-]{0,251}\w)?\.?", re.ASCII)


def mesh_gateway_addresses(context: Context, wan: bool) -> list[str]:
    """Return the addresses of the healthy mesh gateways, or else of all, for other clusters (`wan`) or for this one.

    Empty unless the `mesh` entry routes the traffic between peers' servers through them.
    """
    store = context.fsm.store
    mesh, _ = store.config_entries.get(EntryKind.MESH, "mesh")
    if not uses_mesh_gateways(mesh):
        return []
    instances, _ = store.catalog.instances_of_kind(ServiceKind.MESH_GATEWAY)
    rows = store.catalog.with_checks(instances)
    endpoints = endpoints_of(rows, wan) or endpoints_of((msgspec.structs.replace(row, checks=[]) for row in rows), wan)
    return [format_address(endpoint.address, endpoint.port) for endpoint in endpoints]


def server_addresses(context: Context) -> list[str]:
    """Return the addresses at which peers reach our servers: their own, or those of mesh gateways."""
    mesh, _ = context.fsm.store.config_entries.get(EntryKind.MESH, "mesh")
    if uses_mesh_gateways(mesh):
        return mesh_gateway_addresses(context, wan=True)
    addresses = []
    for member in context.server_members():
        if member.grpc_tls and member.status == "alive":
            node = context.fsm.store.catalog.node(member.name)
            wan = (node.tagged_addresses or {}).get("wan") if node is not None else None
            addresses.append(format_address(wan, int(member.grpc_tls.rpartition(":")[2])) if wan else member.grpc_tls)
    return sorted(addresses)


def require_peering(context: Context) -> None:
    """Raise RpcError while peering is disabled."""
    if not context.peering_enabled:
        raise PeeringDisabled()


def _validate_peering(name: str, partition: str, meta: dict[str, str] | None) -> None:
    """Raise RpcError unless the name and the metadata of a peering are valid."""
    if partition.lower() not in ("", DEFAULT_PARTITION):
        raise RpcError("Partitions are a Consul Enterprise feature")
    if not _NAME.fullmatch(name):
        raise RpcError(
            f"{name} is not a valid peer name: a valid peering name must consist of lower case alphanumeric characters "
            "or '-', and must start and end with an alphanumeric character"
        )
    if problem := pairs_problem(meta):
        raise RpcError(f"meta tags failed validation: {problem}")


def with_stream_status(context: Context, row: Peering, watch: Watch | None) -> Peering:
    """Return a peering with the status of its stream; one that the peer dials has the roots that it has sent."""
    status = context.peer_streams.get(row.id)
    state = row.state or PENDING  # A write in Consul's log may have no state.
    if state == ACTIVE and status is None and context.raft.is_leader:
        state = FAILING
    status = status or context.ended_peer_streams.get(row.id)
    if watch is not None:
        watch.track(topics.TRUST_BUNDLES)
    bundle = context.fsm.store.peerings.bundles.get(row.name)
    roots = bundle.root_pems if bundle is not None else None
    row = msgspec.structs.replace(
        row,
        state=state,
        peer_ca_pems=row.peer_ca_pems if row.peer_id else roots,
        peer_server_addresses=row.addresses_to_dial,
    )
    return row if status is None else msgspec.structs.replace(row, stream_status=status)


@read("Peering.List")
def list_peerings(context: Context, args: PeeringQuery, watch: Watch | None) -> IndexedPeerings:
    """Return all peers."""
    require_peering(context)
    authorizer(context, args).require("peering", "read")
    peerings = context.fsm.store.peerings
    rows, index = peerings.list_all(watch)
    index = max(index, peerings.all_bundles()[1])  # The rows show the roots of their bundles.
    return IndexedPeerings(peerings=[with_stream_status(context, row, watch) for row in rows], index=index)


@read("Peering.Read")
def read_peering(context: Context, args: PeeringQuery, watch: Watch | None) -> IndexedPeerings:
    """Return one peer, or none."""
    require_peering(context)
    authorizer(context, args).require("peering", "read")
    peerings = context.fsm.store.peerings
    row = peerings.find_by_name(args.name.lower(), watch)
    if row is None:
        return IndexedPeerings(index=peerings.list_all()[1])
    bundle = peerings.bundles.get(row.name)
    index = max(row.modify_index, bundle.modify_index if bundle is not None else 0)
    return IndexedPeerings(peerings=[with_stream_status(context, row, watch)], index=index)


@read("Peering.TrustBundles")
def trust_bundles(context: Context, args: PeeringQuery, watch: Watch | None) -> IndexedTrustBundles:
    """Return the roots of the peers that may call a service, or of all peers."""
    store = context.fsm.store
    namespace, authz = scope(context, args, args.namespace, may_be_any=not args.name)
    if args.name:
        authz.require("service", "write", args.name)
    elif not authz.allowed_some("service", "write"):
        authz.require("peering", "read")
    bundles, index = store.peerings.all_bundles(watch)
    is_full = is_enabled(store, FULL_EXPORTS, watch)
    bundles, index = _select_trusted(bundles, is_full), max(index, gates_index(store))
    if not args.name:
        return IndexedTrustBundles(bundles=bundles, index=index)
    service = ServiceRef(args.name, namespace)
    callers = find_callers(store, service, context.datacenter, watch)
    # Callers from a datacenter of our own federation are local ones: a peer's intentions would apply to all those.
    bundles = [item for item in bundles if item.trust_domain.lower() != context.ca.trust_domain.lower()]
    peerings, changed = store.peerings.list_all(watch)
    deleted = {row.name for row in peerings if row.state == DELETING}  # A bundle stays until the imports are gone.
    bundles = [item for item in bundles if item.peer_name not in deleted]
    consumers = consuming_peers(callers.exports, service)
    lines = callers.exports.services if is_full and callers.exports is not None else None
    importers = {consumer.peer for line in lines or () for consumer in line.consumers or ()}
    return IndexedTrustBundles(
        bundles=[item for item in bundles if item.peer_name in callers.direct | callers.at_further_ports],
        further_ports_only=sorted(callers.at_further_ports) or None,
        consumers=[item for item in bundles if item.peer_name in consumers] or None,
        exports_digest=_digest_exports(callers.exports, bundles),
        relayed=[item for item in bundles if item.peer_name in callers.relayed] or None,
        relayable={item.peer_name: item.trust_domain for item in bundles if item.peer_name in importers} or None,
        index=max(index, changed, callers.last_index),
    )


def _digest_exports(exports: ExportedServicesConfigEntry | None, bundles: list[PeeringTrustBundle]) -> str:
    if exports is None or not bundles:
        return ""
    trusted = [(item.peer_name, item.trust_domain, item.root_pems) for item in bundles]
    return hashlib.blake2b(msgspec.msgpack.encode((exports.services, trusted)), digest_size=16).hexdigest()


def _select_trusted(bundles: list[PeeringTrustBundle], may_share: bool) -> list[PeeringTrustBundle]:
    """Leave peers that share a trust domain only the roots that all of them have, so that none can act as another.

    A peer is left out while it lacks the newest root of the domain's first peer, whose rotation it could block.
    """
    by_domain: dict[str, list[PeeringTrustBundle]] = {}
    for bundle in sorted((bundle for bundle in bundles if bundle.root_pems), key=attrgetter("create_index")):
        sharing = by_domain.setdefault(bundle.trust_domain.lower(), [])
        if not sharing or (may_share and _find_newest_root(sharing[0]) in (bundle.root_pems or ())):
            sharing.append(bundle)
    trusted: list[PeeringTrustBundle] = []
    for sharing in by_domain.values():
        common = [pem for pem in sharing[0].root_pems or () if all(pem in (item.root_pems or ()) for item in sharing)]
        trusted += (msgspec.structs.replace(bundle, root_pems=common) for bundle in sharing if common)
    return sorted(trusted, key=attrgetter("peer_name"))


def _find_newest_root(bundle: PeeringTrustBundle) -> str:
    roots = bundle.root_pems or ()
    return max(roots, key=lambda pem: certificates.load_certificate(pem).not_valid_before_utc, default="")


@write("Peering.GenerateToken")
@serialize_writes
async def generate_token(context: Context, args: PeeringTokenRequest) -> PeeringTokenResponse:
    """Create a token with which another cluster can connect once. It replaces an earlier one of the same name."""
    require_peering(context)
    authorizer(context, args).require("peering", "write")
    _validate_peering(args.peer_name, args.partition, args.meta)
    for address in args.server_external_addresses or ():
        check_address(address)
    store = context.fsm.store
    roots, _ = store.connect_ca.list_roots()
    if not context.ca.trust_domain or not roots:
        raise CaNotReady()
    addresses = server_addresses(context)
    if not addresses and not args.server_external_addresses:
        mesh, _ = store.config_entries.get(EntryKind.MESH, "mesh")
        if uses_mesh_gateways(mesh):
            raise RpcError(
                "servers are configured to PeerThroughMeshGateways, but no mesh gateway instances are registered"
            )
        raise RpcError("no server of this cluster serves gRPC with TLS (ports.grpc_tls), which peers connect to")
    row = store.peerings.find_by_name(args.peer_name) or Peering(
        id=context.uuid(), name=args.peer_name, meta=args.meta or None, state=PENDING
    )
    if row.peer_id:
        raise RpcError(f'this cluster has connected to "{row.name}" with a token of that cluster; delete it first')
    old_secrets = store.peerings.secrets.get(row.id) or PeeringSecrets(peering_id=row.id)
    if row.state in (TERMINATED, DELETING):  # The store refuses the latter, whose token would be useless.
        row, old_secrets = msgspec.structs.replace(row, state=PENDING), PeeringSecrets(peering_id=row.id)
    secrets = msgspec.structs.replace(old_secrets, establishment=context.uuid())
    await propose(context, CommandType.PEERING, PeeringWrite(peering=row, secrets=secrets))
    token = PeeringToken(
        ca=[root.root_cert for root in roots],
        manual_server_addresses=args.server_external_addresses or None,
        server_addresses=addresses,
        server_name=naming.peering_server_name(context.datacenter, context.ca.trust_domain),
        peer_id=row.id,
        establishment_secret=secrets.establishment,
        remote=RemoteInfo(datacenter=context.datacenter),
    )
    return PeeringTokenResponse(peering_token=base64.b64encode(encode_json(token)).decode())


def check_address(address: str) -> None:
    """Raise RpcError unless an address is a host or IP address with a port."""
    host, _, port = address.rpartition(":")
    valid = port.isascii() and port.isdigit() and 0 < int(port[:6]) < 1 << 16
    try:
        ipaddress.ip_address(host.strip("[]"))
    except ValueError:
        valid = valid and _HOST.fullmatch(host) is not None
    if not valid:
        raise RpcError(f"{address[:300]} is not a valid peering server address")


def parse_token(text: str) -> PeeringToken:
    """Parse a peering token. Raises RpcError naming what is invalid."""
    if len(text) > MAX_TOKEN:
        raise RpcError(f"the peering token has more than {MAX_TOKEN} characters")
    try:
        raw = decode_base64(text)
    except JsonError as error:
        raise RpcError(f"failed to decode token: {error}") from None
    try:
        token = decode_json(PeeringToken, raw, unknown="ignore")
    except JsonError as error:
        raise RpcError(str(error)) from None
    for pem in token.ca or ():
        try:
            certificates.load_certificate(pem)
        except CertificateError as error:
            raise RpcError(f"peering token invalid CA: {error}") from None
    addresses = token.manual_server_addresses or token.server_addresses
    if not addresses:
        raise RpcError("peering token server addresses value is empty")
    if len(addresses) > MAX_ADDRESSES:
        raise RpcError(f"the peering token has more than {MAX_ADDRESSES} server addresses")
    for address in addresses:
        check_address(address)
    if not token.server_name:
        raise RpcError("peering token server name value is empty")
    if not token.peer_id:
        raise RpcError("peering token peer ID value is empty")
    return msgspec.structs.replace(token, server_addresses=addresses)


def trusted_roots(peerings: Peerings, row: Peering) -> list[str]:
    """Return the CAs that sign for a peer's servers: those of the peering, and of its trust bundle."""
    bundle = peerings.bundles.get(row.name)
    return list(dict.fromkeys((*(row.peer_ca_pems or ()), *((bundle.root_pems or ()) if bundle is not None else ()))))


def dialling_context(authorities: list[str] | None) -> ssl.SSLContext:
    """Return the TLS context for a peer's servers, with its token's CAs (PEM), or else the system's."""
    context = trusting_context(pem="".join(authorities or ()))
    context.set_alpn_protocols(["h2"])
    return context


@write("Peering.Establish")
async def establish(context: Context, args: PeeringEstablishRequest) -> None:
    """Connect to the cluster that created a token."""
    require_peering(context)
    authorizer(context, args).require("peering", "write")
    _validate_peering(args.peer_name, args.partition, args.meta)
    token = parse_token(args.peering_token)
    if token.server_name == naming.peering_server_name(context.datacenter, context.ca.trust_domain):
        raise RpcError(
            f'cannot create a peering within the same cluster "{token.server_name}". Refer to the `exported-services` '
            "documentation if you want to export between partitions without peering"
        )
    existing = context.fsm.store.peerings.find_by_name(args.peer_name)
    if existing is not None and not existing.peer_id:
        raise RpcError(f'this cluster has generated a token for "{existing.name}"; delete that peering first')
    if existing is not None and existing.id in context.peer_streams:
        token = _with_known_addresses(token, existing)
    row = Peering(
        id=existing.id if existing is not None else context.uuid(),
        name=args.peer_name,
        meta=args.meta or (existing.meta if existing is not None else None),
        state=PENDING,
        peer_id=token.peer_id,
        peer_ca_pems=token.ca or None,
        peer_server_name=token.server_name,
        peer_server_addresses=token.server_addresses,
        manual_server_addresses=token.manual_server_addresses or None,
        remote=token.remote,
    )
    await propose(context, CommandType.PEERING, PeeringWrite(peering=row))
    try:
        secret = await _exchange_secret(context, token)
    except RpcError:
        # A bad token must not end a peering that works: its addresses and CAs may be wrong.
        current = context.fsm.store.peerings.rows.get(row.id)
        if existing is not None and existing.state != PENDING and current is not None and current.state != DELETING:
            await propose(context, CommandType.PEERING, PeeringWrite(peering=existing))
        raise
    secrets = PeeringSecrets(peering_id=row.id, active=secret)
    row = msgspec.structs.replace(row, state=ESTABLISHING)
    await propose(context, CommandType.PEERING, PeeringWrite(peering=row, secrets=secrets))


def _with_known_addresses(token: PeeringToken, connected: Peering) -> PeeringToken:
    """Add the addresses of a connected peer to its new token, whose own may be outdated or unreachable."""
    if token.manual_server_addresses or token.server_name != connected.peer_server_name:
        return token
    addresses = dict.fromkeys((*(token.server_addresses or ()), *(connected.peer_server_addresses or ())))
    return msgspec.structs.replace(token, server_addresses=list(addresses))


async def _exchange_secret(context: Context, token: PeeringToken) -> str:
    """Exchange a token's secret for that of a stream. Raises RpcError with the errors of all addresses."""
    tls = dialling_context(token.ca)
    request = encode(ExchangeSecretRequest(peer_id=token.peer_id, establishment_secret=token.establishment_secret))
    problems: list[str] = []
    is_misrouted = False
    for attempt in range(MAX_GATEWAY_ATTEMPTS):
        if attempt >= MAX_ATTEMPTS and not is_misrouted:
            break
        if attempt:
            await asyncio.sleep(PAUSE)
        gateways = mesh_gateway_addresses(context, wan=False)
        is_misrouted = bool(gateways)
        for address in (*gateways, *(token.server_addresses or ())):
            try:
                response = await client.call_unary(address, tls, token.server_name, EXCHANGE, request)
                secret = decode(ExchangeSecretResponse, response).stream_secret
                if secret:
                    return secret
                problems.append(f'{SecretExchangeFailed.TEXT} through address "{address}": no secret came back')
            except (CallError, ValueError) as error:
                if isinstance(error, CallError) and error.code == Code.PERMISSION_DENIED:
                    raise WrongPeeringSecret().prefixed("a new peering token must be generated: ") from None
                is_misrouted = is_misrouted or isinstance(error, client.WrongServer)
                problems.append(f'{SecretExchangeFailed.TEXT} through address "{address}": {error}')
    noun = "error" if len(problems) == 1 else "errors"
    raise SecretExchangeFailed.with_text(
        f"{len(problems)} {noun} occurred:\n" + "".join(f"\t* {problem}\n" for problem in problems) + "\n"
    )


@write("Peering.ExchangeSecret")
@serialize_writes
async def exchange_secret(context: Context, args: ExchangeSecretRequest) -> ExchangeSecretResponse:
    """Exchange a token's secret for one with which streams can be opened. The token is invalid afterwards."""
    require_peering(context)
    peerings = context.fsm.store.peerings
    secrets, row = peerings.secrets.get(args.peer_id), peerings.rows.get(args.peer_id)
    expected = secrets.establishment if secrets is not None else ""
    is_valid = hmac.compare_digest(expected.encode(), args.establishment_secret.encode("utf-8", "replace"))
    if context.generations.is_copy and (not is_valid or is_held(context.fsm.store, expected)):
        raise RpcError(HELD_BY_COPY)  # The token may be valid at the original.
    if row is None or secrets is None or not expected or not is_valid:
        raise WrongPeeringSecret()
    pending = context.uuid()
    state = ESTABLISHING if row.state in (PENDING, TERMINATED) else row.state
    secrets = PeeringSecrets(row.id, pending=pending, active="" if row.state == TERMINATED else secrets.active)
    change = PeeringWrite(peering=msgspec.structs.replace(row, state=state), secrets=secrets)
    await propose(context, CommandType.PEERING, change)
    return ExchangeSecretResponse(stream_secret=pending)


@write("Peering.Delete")
@serialize_writes
async def delete(context: Context, args: PeeringDeleteRequest) -> None:
    """Delete a peering; the leader removes its imports in batches. An unknown name is not an error."""
    require_peering(context)
    authorizer(context, args).require("peering", "write")
    store = context.fsm.store
    row = store.peerings.find_by_name(args.name.lower())
    if row is not None and row.name != args.name:
        raise RpcError(f'the name of this peering is "{row.name}", in lower case')
    if row is not None:
        await _record_deletion(context, row)
    if row is not None and not store.catalog.for_peer(row.name).nodes:
        await propose(context, CommandType.PEERING_DELETE, PeeringDelete(id=row.id))
    elif row is not None and row.state != DELETING:
        now = GoTime.from_unix_nanoseconds(context.now_nanoseconds())
        marked = msgspec.structs.replace(row, state=DELETING, deleted_at=now)
        await propose(context, CommandType.PEERING, PeeringWrite(peering=marked))


async def _record_deletion(context: Context, row: Peering) -> None:
    """Keep what it takes to tell a peer that this cluster has dialled; see `server.leader.peering_deletions`."""
    peerings = context.fsm.store.peerings
    secrets = peerings.secrets.get(row.id)
    if not row.peer_id or row.state in (TERMINATED, DELETING) or secrets is None or not secrets.active:
        return
    deletion = peering_deletions.PeeringDeletion(
        name=row.name,
        peer_id=row.peer_id,
        server_name=row.peer_server_name,
        addresses=tuple(row.addresses_to_dial or ()),
        roots=tuple(trusted_roots(peerings, row)),
        secret=secrets.active,
        deleted_at=context.now_nanoseconds() // SECOND,
    )
    await write_metadata(context, peering_deletions.PREFIX + row.id, msgspec.json.encode(deletion).decode())


@read("Peering.ListDeletions")
def list_deletions(context: Context, args: DCSpecificRequest, watch: Watch | None) -> IndexedPeeringDeletions:
    """Return the deleted peerings whose peers have not confirmed that yet."""
    authorizer(context, args).require("peering", "read")
    store = context.fsm.store
    remaining = {peering_deletions.PREFIX + row.id for row in store.peerings.rows if row.state != DELETING}
    names = {row.name for key, row in peering_deletions.list_deletions(store, watch).items() if key not in remaining}
    return IndexedPeeringDeletions(names=sorted(names), index=store.peerings.list_all()[1])
