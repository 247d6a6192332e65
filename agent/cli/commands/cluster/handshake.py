"""The calls of a host to the servers, without its agent. Nothing secret is sent before a server is verified."""

import asyncio
import contextlib
import socket
import ssl
from collections.abc import Iterable
from typing import Any, NamedTuple, cast

from agent.cli.errors import CommandError
from gossip.addresses import split_target
from mesh import naming
from model.codec.wire import Wire
from model.errors import RpcError
from model.invitations import InvitationText, fingerprint
from model.structs.base import Empty
from model.structs.cluster import ClusterAuthority, HostStatus, HostStatusRequest, JoinRequest, JoinResponse
from rpc.contexts import client_context, skip_verification
from rpc.dial import Dialer
from rpc.insecure import call_insecure
from rpc.security import Security, TlsRules

CONNECT_TIMEOUT = 5.0
CALL_TIMEOUT = 30.0
STATUS_TIMEOUT = 3.0


class VerifiedServer(NamedTuple):
    """A server that has proved to belong to the CA of an invitation."""

    address: str
    authority: ClusterAuthority

    def call(self, method: str, args: Wire) -> Any:
        """Make a call. Raises RpcError, OSError."""
        return asyncio.run(_call(self.address, self.authority, method, args, CALL_TIMEOUT))

    def join(self, request: JoinRequest) -> JoinResponse:
        """Ask for admission. Raises RpcError, OSError."""
        reply = self.call("Cluster.Join", request)
        assert isinstance(reply, JoinResponse)
        return reply

    def find_source_address(self) -> str:
        """Return the address from which this host reaches the server."""
        family, _, _, _, target = socket.getaddrinfo(*split_target(self.address, 0), type=socket.SOCK_DGRAM)[0]
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect(target)
            return str(probe.getsockname()[0])


async def _call(address: str, authority: ClusterAuthority, method: str, args: Wire, seconds: float) -> Any:
    """Make a call to a server, if its certificate is from `authority`. Raises RpcError, OSError."""
    context = client_context()
    context.load_verify_locations(cadata=authority.certificate)
    context.check_hostname, context.hostname_checks_common_name = True, False
    name = naming.servers_name(authority.datacenter, authority.domain)
    dialer = Dialer(security=Security(TlsRules(server_name=name)))
    return await call_insecure(dialer, address, context, method, args, seconds)


def query_statuses(addresses: Iterable[str], authority: ClusterAuthority, args: HostStatusRequest) -> list[HostStatus]:
    """Return the replies of the servers at `addresses`. Those without a leader, or with one before 0.8, have none."""

    async def query(address: str) -> HostStatus | None:
        with contextlib.suppress(RpcError, OSError):
            return cast(HostStatus, await _call(address, authority, "Cluster.HostStatus", args, STATUS_TIMEOUT))
        return None

    async def query_all() -> list[HostStatus | None]:
        return await asyncio.gather(*map(query, dict.fromkeys(addresses)))

    return [reply for reply in asyncio.run(query_all()) if reply is not None]


def find_server(invitation: InvitationText) -> VerifiedServer:
    """Return the first server of an invitation that can be reached and verified. Raises CommandError."""
    problems = []
    for address in invitation.addresses:
        try:
            return _verify(address, invitation.fingerprint)
        except CommandError as error:
            problems.append(f"  {address}: {error}")
    raise CommandError("\n".join(("No server of the invitation can be used:", *problems)))


def _verify(address: str, expected: str) -> VerifiedServer:
    context = client_context()
    skip_verification(context)
    dialer = Dialer(security=Security(TlsRules(server_name="server")))
    try:
        authority = asyncio.run(call_insecure(dialer, address, context, "Cluster.Authority", Empty(), CONNECT_TIMEOUT))
    except RpcError as error:
        raise CommandError(error.text[:500]) from None
    except OSError as error:
        port = address.rpartition(":")[2]
        raise CommandError(f"{error}. Check that the server is running, and that port {port} is open") from None
    try:
        der = ssl.PEM_cert_to_DER_cert(authority.certificate)
    except ValueError:
        der = b""
    if fingerprint(der) != expected:
        raise CommandError(
            "its CA does not have the invitation's fingerprint: it belongs to another cluster, or the invitation was "
            "changed. No secret was sent. Create a new invitation with `lictor cluster invite`"
        )
    # Only the certificate that was hashed is trusted, whatever else the text contains.
    trusted = ClusterAuthority(
        certificate=ssl.DER_cert_to_PEM_cert(der), datacenter=authority.datacenter, domain=authority.domain
    )
    try:
        server = VerifiedServer(address, trusted)
        confirmed = server.call("Cluster.Authority", Empty())
    except (RpcError, OSError, ValueError) as error:
        raise CommandError(f"it cannot be verified: {error}. Check this host's clock. No secret was sent") from None
    return VerifiedServer(address, confirmed)


def check_gossip_ports(servers: list[str], advice: str = "") -> None:
    """Raise CommandError unless this host can connect to the gossip port of every live server."""
    for address in servers:
        host, port = split_target(address, 0)
        try:
            socket.create_connection((host, port), CONNECT_TIMEOUT).close()
        except OSError as error:
            reason = (error.strerror or "timed out").lower()
            raise CommandError(
                f"Cannot connect to the server at {address}: {reason}. Open port {port} for TCP and UDP between the "
                f"hosts of its gossip pool; if that server has just stopped, try again in a minute{advice}"
            ) from None
