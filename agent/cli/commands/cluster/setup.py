"""`cluster init`, `join`, `start` and `stop`."""

import base64
import contextlib
import ipaddress
import os
import secrets
import signal
import socket
import sys
import time
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path

from agent.cli.client import read_api_config
from agent.cli.commands.cluster.handshake import VerifiedServer, check_gossip_ports, find_server
from agent.cli.commands.cluster.host import Host, Settings, find_http_address, hold_ports
from agent.cli.commands.cluster.invitations import check_services, format_join_command, request_invitation
from agent.cli.commands.cluster.supervisors import Supervisor, choose_supervisor
from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from agent.cli.stored_token import StoredToken
from agent.config.addresses import ANY, find_advertise_address, parse_address
from agent.config.settings import Config, ConfigError
from agent.host.data_dir import find_configured_id
from agent.security.server_certificate import CLOCK_SKEW
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from mesh.identity.agent_ca import create_authority
from model.errors import RpcError
from model.go.errors import go_text
from model.go.json import to_json
from model.invitations import (
    CLIENT,
    MAX_TEXT,
    NODE_NAME,
    NODE_NAME_RULE,
    SERVER,
    InvitationText,
    agent_token,
    fingerprint,
    parse_invitation,
)
from model.structs.cluster import JoinRequest, JoinResponse
from rpc.contexts import client_context

AUTHORITY_DAYS = 36_500
START_TIMEOUT = 90.0
INVITATION_VARIABLE = "LICTOR_INVITATION"


def init(flags: Flags) -> int:
    """Make this host the first server of a new cluster."""
    _refuse_arguments(flags)
    check_services(flags["service"])
    host = Host(flags)
    if host.init_file.exists():
        print("Removing what an unfinished `lictor cluster init` has left.")
        unfinished = Host(flags)
        if unfinished.is_set_up():
            unfinished.read_config()
            choose_supervisor(unfinished).stop()
            unfinished.erase()
        host.init_file.unlink(missing_ok=True)
    if host.is_set_up():
        _resume(host, flags, is_server=True)
        print("Invite more hosts with `lictor cluster invite`.")
        return 0
    key = base64.b64encode(secrets.token_bytes(32)).decode()
    address = _choose_address(flags, lambda: find_advertise_address("0.0.0.0"))
    settings = Settings(_choose_name(flags), address, True, flags["datacenter"] or "dc1", key, str(uuid.uuid4()))
    host.check_unused()
    config = host.preview(settings)
    with hold_ports(config):
        pass
    supervisor, token = choose_supervisor(host), StoredToken(str(uuid.uuid4()), find_http_address(config))
    authority = create_authority(time.time() - 2 * CLOCK_SKEW, AUTHORITY_DAYS, common_name="lictor agent CA")
    api = _connect(token)
    try:
        host.write(settings, authority.certificate, authority.key, supervisor.find_account(), is_first=True)
        with _deferred_interrupts():
            supervisor.start()
        _wait_for(supervisor, "elected itself", lambda: bool(api.with_token("").get("/v1/status/leader")))
        api.with_token("").put("/v1/acl/bootstrap", {"BootstrapSecret": token.secret})
        api.put("/v1/acl/token", to_json(agent_token(config.node_name, config.datacenter, settings.agent_secret)))
        api.put("/v1/agent/reload")  # Repeats at once what was refused without the token.
        _wait_until_registered(supervisor, config, api)
        invitations = [request_invitation(api, SERVER), request_invitation(api, CLIENT, flags["service"])]
        with _deferred_interrupts():
            token_file = host.store_token(token)
            host.init_file.unlink()
    except BaseException:
        if host.init_file.exists() or not host.is_set_up():
            with _deferred_interrupts():
                supervisor.stop()
                host.erase()
                print("No cluster was created, and nothing is left. Run the command again.", file=sys.stderr)
        raise
    print(f"{config.node_name} is the first server of a new cluster, at {config.advertise_addr}.")
    print(f"Its configuration is in {host.config_dir}, and your management token in {token_file}.")
    print(supervisor.describe())
    if ipaddress.ip_address(config.advertise_addr).is_loopback:
        print("Other hosts cannot reach this address; for a cluster of several hosts, start anew with -bind.")
    for_servers, for_clients = map(format_join_command, invitations)
    print(f"\nTo add a server (three or five in all survive failures), run this on its host:\n\n    {for_servers}")
    print(f"\nTo add a client:\n\n    {for_clients}")
    print("\nKeep both secret. They are valid for 24 hours; `lictor cluster invite` creates others.")
    return 0


def join(flags: Flags) -> int:
    """Make this host a server or a client of the cluster in an invitation."""
    invitation, is_server = _read_invitation(flags), bool(flags["server"])
    if (invitation.role == SERVER) != is_server:
        cure = "Create one with `lictor cluster invite -server`" if is_server else "Add -server"
        raise CommandError(f"This invitation is for a {invitation.role}. {cure}")
    host = Host(flags)
    if host.is_set_up():
        if not _has_authority(host, invitation):
            raise CommandError(
                f"This host belongs to another cluster. To leave that, run `lictor cluster stop`, and remove "
                f"{host.config_file} and the data directory {host.read_config().data_dir}"
            )
        _resume(host, flags, is_server)
        return 0
    try:
        server, settings, config, request = _prepare_join(host, flags, invitation)
    except KeyboardInterrupt:
        print("Interrupted. Nothing was changed.", file=sys.stderr)
        raise
    supervisor, token = choose_supervisor(host), StoredToken(request.user_secret, find_http_address(config))
    account = supervisor.find_account()
    with _explained_interrupt(), _deferred_interrupts():
        reply = _request_admission(server, request)
        try:
            token_file = host.store_token(token)
            settings = settings._replace(gossip_key=reply.gossip_key, servers=tuple(reply.servers or ()))
            host.write(settings, reply.authorities, reply.authority_key, account)
        except OSError as error:
            raise CommandError(f"Cannot write the files: {go_text(error)}. {_free_name(request.node)}") from None
        supervisor.start()
    with _explained_interrupt():
        api = _connect(token)
        _wait_until_registered(supervisor, config, api)
        if is_server and not config.read_replica:
            _wait_for(supervisor, "become a voter", lambda: _is_voter(config.node_name, api))
    print(f"{config.node_name} has joined the cluster as a {invitation.role}, at {config.advertise_addr}.")
    print(f"Its configuration is in {host.config_dir}, and your {'management ' * is_server}token in {token_file}.")
    print(supervisor.describe())
    if not is_server:
        allowed = f"may run the services {', '.join(reply.services)}" if reply.services else "may not run services yet"
        print(f"This host {allowed}. To allow one, run on a server: lictor cluster allow {config.node_name} SERVICE")
    return 0


def start(flags: Flags) -> int:
    """Start this host's agent, and wait until it responds."""
    host, config = _require_host(flags)
    supervisor, api = choose_supervisor(host), _connect(StoredToken("", find_http_address(config)))
    supervisor.start()
    # A client opens its ports once a server has issued its certificate. A server must not wait for a quorum here.
    _wait_for(supervisor, "opened its ports", lambda: api.request("GET", "/").status > 0)
    print(supervisor.describe())
    return 0


def stop(flags: Flags) -> int:
    """Stop this host's agent."""
    was_running = choose_supervisor(_require_host(flags)[0]).stop()
    print(f"The agent {'has stopped' if was_running else 'is not running'}. `lictor cluster start` starts it.")
    return 0


def _prepare_join(
    host: Host, flags: Flags, invitation: InvitationText
) -> tuple[VerifiedServer, Settings, Config, JoinRequest]:
    """Check everything that can be checked without a change, here and on the servers. Raises CommandError."""
    node = _choose_name(flags)
    host.check_unused()
    server = find_server(invitation)
    settings = Settings(
        node=node,
        address=_choose_address(flags, server.find_source_address),
        is_server=invitation.role == SERVER,
        datacenter=server.authority.datacenter,
        gossip_key=base64.b64encode(secrets.token_bytes(32)).decode(),  # A stand-in until the host is admitted.
        agent_secret=str(uuid.uuid4()),
        domain=server.authority.domain,
        servers=(server.address,),
        server_port=int(server.address.rpartition(":")[2]),
    )
    config = host.preview(settings)

    def compose_request(dry_run: bool) -> JoinRequest:
        return JoinRequest(
            datacenter=settings.datacenter,
            invitation_id=invitation.id,
            invitation_secret=invitation.secret,
            role=invitation.role,
            node=node,
            address=config.advertise_addr,
            ports=[config.ports.serf_lan, *([config.ports.server] if config.server else [])],
            agent_secret=settings.agent_secret,
            user_secret=str(uuid.uuid4()),
            dry_run=dry_run,
            node_id=find_configured_id(config),
        )

    with hold_ports(config):
        try:
            reply = server.join(compose_request(dry_run=True))
        except (RpcError, OSError) as error:
            raise CommandError(f"Cannot join: {_describe(error)}") from None
    check_gossip_ports(reply.servers or [])
    return server, settings, config, compose_request(dry_run=False)


def _request_admission(server: VerifiedServer, request: JoinRequest) -> JoinResponse:
    """Use the invitation. A failed call may have had an effect, and is completed by repeating it."""
    for attempts_left in (2, 1, 0):
        try:
            return server.join(request)
        except (RpcError, OSError) as error:
            problem = _describe(error)
            time.sleep(min(1, attempts_left))
    raise CommandError(f"Cannot join: {problem}\nNothing was written here. {_free_name(request.node)}")


def _describe(error: Exception) -> str:
    return str(error).replace("rpc error making call: ", "").removeprefix("Permission denied: ")


def _free_name(node: str) -> str:
    return f"If the next attempt finds the name taken, run `lictor cluster remove {node}` on a server."


def _resume(host: Host, flags: Flags, is_server: bool) -> None:
    """Make sure that the agent of a host that is set up runs. Raises CommandError if the flags ask for another."""
    data_dir, config = host.data_dir, host.read_config()
    wanted = {
        "node": (flags["node"], config.node_name),
        "bind": (_choose_address(flags, lambda: ""), config.bind_addr),
        "datacenter": (flags.values.get("datacenter"), config.datacenter),
        "data-dir": (flags["data-dir"] and str(data_dir), config.data_dir),
    }
    state = f"{config.node_name} is already set up as a {SERVER if config.server else CLIENT} in {host.config_dir}"
    differences = [f", with -{name}={actual}" for name, (given, actual) in wanted.items() if given and given != actual]
    if differences or config.server != is_server:
        raise CommandError(f"{state}{''.join(differences)}. Nothing was changed; see docs/cluster.md to replace a host")
    if config.server and not config.retry_join and not host.has_data():
        raise CommandError(
            f"{state}, but its data in {host.data_dir} is gone. Restore it, or remove {host.config_file} and then "
            "create a new cluster or join the remaining servers"
        )
    supervisor = choose_supervisor(host)
    supervisor.start()
    api = _connect(StoredToken(config.acl.tokens.agent, find_http_address(config)))
    with _explained_interrupt():
        _wait_until_registered(supervisor, config, api)
    print(f"{state}, and its agent is running. Nothing was changed.")


def _require_host(flags: Flags) -> tuple[Host, Config]:
    _refuse_arguments(flags)
    host = Host(flags)
    if not host.is_set_up():
        raise CommandError(
            f"There is no {host.config_file}: run `lictor cluster init` or `join` first, or use the user and the "
            "-config-dir with which this host was set up"
        )
    if host.init_file.exists():
        raise CommandError("`lictor cluster init` has not finished: run it again")
    return host, host.read_config()


def _refuse_arguments(flags: Flags) -> None:
    if flags.arguments:
        raise CommandError("This command takes no arguments")


def _read_invitation(flags: Flags) -> InvitationText:
    file = flags["invitation-file"]
    if len(flags.arguments) + bool(file) > 1:
        raise CommandError("Specify one invitation: as an argument, or with -invitation-file")
    text = flags.arguments[0] if flags.arguments else os.environ.get(INVITATION_VARIABLE, "")
    if file:
        with contextlib.nullcontext(sys.stdin.buffer) if file == "-" else Path(file).open("rb") as source:
            text = source.read(MAX_TEXT + 1).decode(errors="replace")
    elif not text:
        raise CommandError(
            f"Specify an invitation: as an argument, with -invitation-file, or in {INVITATION_VARIABLE}. "
            "`lictor cluster invite` on a server creates one"
        )
    try:
        return parse_invitation(text.strip().strip("'\""))  # Environment files may keep the quotes.
    except ValueError as error:
        raise CommandError(f"Invalid invitation: {error}. Copy all of what `lictor cluster invite` prints") from None


def _has_authority(host: Host, invitation: InvitationText) -> bool:
    context = client_context()
    context.load_verify_locations(host.read_config().tls.internal_rpc.ca_file)
    return invitation.fingerprint in map(fingerprint, context.get_ca_certs(binary_form=True))


def _choose_name(flags: Flags) -> str:
    name: str = flags["node"] or socket.gethostname().partition(".")[0].lower()
    if not NODE_NAME.fullmatch(name):
        raise CommandError(f"{name!r} cannot be the name of a node. Choose one with -node: {NODE_NAME_RULE}")
    return name


def _choose_address(flags: Flags, find_default: Callable[[], str]) -> str:
    try:
        address = parse_address("-bind", flags["bind"]) if flags["bind"] else find_default()
    except ConfigError as error:
        raise CommandError(str(error)) from None
    if address in ANY:
        raise CommandError("-bind: specify the address at which the other hosts reach this one")
    return address


def _connect(token: StoredToken) -> ApiClient:
    return ApiClient(read_api_config({"http-addr": token.address, "token": token.secret}, {}), timeout=15)


def _wait_until_registered(supervisor: Supervisor, config: Config, api: ApiClient) -> None:
    def is_registered() -> bool:
        entry = api.get(f"/v1/catalog/node/{config.node_name}")
        return bool(entry and entry["Node"]["TaggedAddresses"])  # The leader registers members without them.

    _wait_for(supervisor, "joined the cluster", is_registered)


def _is_voter(node: str, api: ApiClient) -> bool:
    servers = api.get("/v1/operator/raft/configuration")["Servers"]
    return any(server["Node"] == node and server["Voter"] for server in servers)


def _wait_for(supervisor: Supervisor, what: str, is_done: Callable[[], bool]) -> None:
    deadline, problem = time.monotonic() + START_TIMEOUT, ""
    while not supervisor.has_exited() and time.monotonic() < deadline:
        try:
            if is_done():
                return
            problem = ""
        except ApiError as error:
            problem = f": {str(error).splitlines()[0]}"
        time.sleep(0.1)
    state = "has exited" if supervisor.has_exited() else f"has not {what} in {START_TIMEOUT:.0f} seconds{problem}"
    log = "".join(f"\n  {line}" for line in supervisor.read_log())
    raise CommandError(f"The agent {state}. Its log ends with:{log}\nRemove the cause, and run the command again.")


@contextlib.contextmanager
def _deferred_interrupts() -> Iterator[None]:
    """Finish a step that must not be left half done, and only then react to signals."""
    received: list[int] = []
    numbers = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    handlers = [signal.signal(number, lambda caught, _: received.append(caught)) for number in numbers]
    try:
        yield
    finally:
        for number, handler in zip(numbers, handlers, strict=True):
            signal.signal(number, handler)
    for caught in received[:1]:
        signal.raise_signal(caught)


@contextlib.contextmanager
def _explained_interrupt() -> Iterator[None]:
    try:
        yield
    except KeyboardInterrupt:
        print("Interrupted. The agent is set up and goes on joining; run the command again to wait.", file=sys.stderr)
        raise
