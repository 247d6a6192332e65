"""`kubernetes node-proxy` and `join-node`: one Envoy for all Pods of a node, and how a Pod joins it."""

import asyncio
import contextlib
import functools
import json
import os
import shutil
import socket
import sys
import tempfile
import time
from pathlib import Path

from agent.cli.commands.connect.envoy import check_version, find_binary, with_traffic_key
from agent.cli.commands.connect.envoy_hot_restart import drain_options
from agent.cli.commands.kubernetes.pod_login import PodIdentity, PodLogin, ServerPool, namespace_of, pod_key_of
from agent.cli.commands.kubernetes.pod_proxy import ADMIN_PORT, current_pod, read_file
from agent.cli.commands.kubernetes.pod_wait import READY_PORT
from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from agent.cli.output import fail
from eventloop.launcher import COMMAND_LINE, compose_command
from eventloop.tasks import run_until_signal
from http_client.api.protocol import ApiError
from kubernetes_controller.nodes.netns_listeners import SOCKET_NAME
from kubernetes_controller.nodes.pod_registry import LoginFunction, PodRecord, PodRegistry, ProxyIdentity
from kubernetes_controller.nodes.proxy import ACCEPTED, READY, EnvoyAdmin, NodeProxy
from kubernetes_controller.nodes.relay import XdsRelay
from kubernetes_controller.pods.injection import USER
from mesh import naming
from mesh.envoy.bootstrap.config import Address, Bootstrap, compose_bootstrap
from model.durable_files import make_directory
from model.go.errors import format_address, go_text
from rpc.addresses import has_ipv6
from rpc.contexts import trusting_context

MIN_VERSION = (1, 40)
"""The oldest Envoy version that does not crash when a Pod's network namespace is removed."""
CONCURRENCY = "2"
"""Envoy's worker threads: each has sockets for all Pods."""
XDS_SOCKET = "xds"
"""The name of the socket from which Envoy gets its configuration."""
RETRY_INTERVAL = 0.25
"""Seconds between two attempts to join."""
JOIN_TIMEOUT = 60.0
"""Seconds after which a Pod that is not yet served joins again, with its service account's current token."""


def run(flags: Flags) -> int:
    """Run the proxy of all Pods of this node until SIGTERM."""
    node = os.environ.get("NODE_NAME", "")
    if not node or not flags["servers"]:
        return fail(
            f"{'-servers' if node else 'NODE_NAME'} must be set: this command is meant to be run by lictor's manifests"
        )
    state = Path(flags["state"])
    try:
        make_directory(state, 0o700)
        if os.geteuid() == 0 and state.stat().st_uid != USER:
            state.chmod(0o700)
            os.chown(state, USER, USER)
    except OSError as error:
        return fail(f"Error: -state: {go_text(error)}")
    if os.geteuid() == 0:
        _drop_privileges()
    from agent.telemetry.logs import configure_logging

    configure_logging(flags["log-level"], False)
    return asyncio.run(_serve(flags, f"{node}-virtual", state))


def _drop_privileges() -> None:
    """Continue as the user that transparent proxies exclude, with only the capability to enter Pods' networks."""
    user = ["--reuid", str(USER), "--regid", str(USER), "--clear-groups"]
    rights = ["--inh-caps=-all,+sys_admin", "--ambient-caps=-all,+sys_admin", "--no-new-privs"]
    setpriv = shutil.which("setpriv")
    if setpriv is None:
        raise CommandError("setpriv is missing: install util-linux")
    os.execv(setpriv, [setpriv, *user, *rights, *compose_command(COMMAND_LINE, *sys.argv[1:])])


async def _serve(flags: Flags, node: str, state: Path) -> int:
    servers = ServerPool(flags, flags["ca-file"])

    def login(record: PodRecord) -> LoginFunction:
        visitor = record.visitor
        pod = PodIdentity(visitor.namespace, visitor.name, visitor.uid, node)
        pod_login = PodLogin(servers, pod, visitor.auth_method, lambda: visitor.credential)
        return functools.partial(_renew_token, pod_login, record) if record.proxy_id else _LoginAttempt(pod_login)

    tls = trusting_context(flags["ca-file"]) if flags["ca-file"] else None
    server_addresses = [format_address(name, flags["grpc-port"]) for name in servers.names]
    networks = Path(flags["networks"])
    members = PodRegistry(state, networks, node, has_ipv6(), login)
    relay = XdsRelay(server_addresses, tls, naming.servers_name(flags["datacenter"]), members.note_refusals)
    with tempfile.TemporaryDirectory() as temporary_directory:
        command = _compose_command(flags, node, Path(temporary_directory))
        await relay.listen(f"{temporary_directory}/{XDS_SOCKET}")
        try:
            code = await run_until_signal(NodeProxy(networks, members, relay, EnvoyAdmin(ADMIN_PORT)).run(command))
            return 0 if code is None else code or 1  # The proxy never ends by itself.
        except OSError as error:
            return fail(f"Error: {go_text(error)}")


def _compose_command(flags: Flags, node: str, directory: Path) -> list[str]:
    """Return the command that runs Envoy, with its configuration in a directory. Raises CommandError."""
    binary = find_binary(flags["envoy-binary"])
    release = check_version(binary, MIN_VERSION)
    metrics = {"envoy_prometheus_bind_addr": f"0.0.0.0:{flags['metrics-port']}"} if flags["metrics-port"] else {}
    settings = Bootstrap(
        proxy_id=f"node-{node}",
        service="node",
        datacenter=flags["datacenter"],
        agent=Address(f"{directory}/{XDS_SOCKET}", 0),
        admin=Address("127.0.0.1", ADMIN_PORT),
        settings=metrics,
        whole_host=True,
        ready=Address("0.0.0.0", READY_PORT),
        release=release,
    )
    file = directory / "envoy.json"
    file.write_text(json.dumps(compose_bootstrap(with_traffic_key(settings))))
    words = ["--config-path", str(file), "--disable-hot-restart", *drain_options(flags.arguments)]
    if "--concurrency" not in flags.arguments:
        words += ["--concurrency", CONCURRENCY]
    # Envoy must not outlive this process, which admits Pods.
    return ["setpriv", "--pdeathsig", "KILL", binary, *words, *flags.arguments]


class _LoginAttempt:
    """Implements `kubernetes_controller.nodes.pod_registry.LoginFunction`."""

    def __init__(self, login: PodLogin) -> None:
        self._login = login

    def __call__(self) -> ProxyIdentity | str:
        waits_for = self._login.pending_step
        try:
            registration = self._login.attempt()
        except (ApiError, CommandError) as error:
            return f"{waits_for}: {error}"
        if registration is None:
            return self._login.pending_step
        return ProxyIdentity(
            registration["ID"], self._login.token, namespace_of(registration), pod_key_of(registration)
        )


def _renew_token(login: PodLogin, record: PodRecord) -> ProxyIdentity | str:
    try:
        return ProxyIdentity(record.proxy_id, login.renew(record.token), record.namespace, record.pod)
    except (ApiError, CommandError) as error:
        return f"it may log in again; restart the Pod if its service account's token has expired: {error}"


def join(flags: Flags) -> int:
    """Join the proxy of this Pod's node, and wait until it serves the Pod, however long that takes."""
    pod = current_pod()
    credential = functools.partial(read_file, flags["bearer-token-file"]) if flags["auth-method"] else str
    last_message = ""
    while True:
        try:
            visitor = {
                "namespace": pod.namespace,
                "name": pod.name,
                "uid": pod.uid,
                "auth_method": flags["auth-method"],
                "credential": credential(),
            }
            with contextlib.closing(socket.socket(socket.AF_UNIX)) as connection:
                connection.settimeout(JOIN_TIMEOUT)
                connection.connect(SOCKET_NAME)
                connection.sendall(json.dumps(visitor).encode() + b"\n")
                replies = connection.makefile("rb")
                if replies.readline() == ACCEPTED and replies.readline() == READY:
                    return 0
                text = "the node's proxy closed the connection"
        except TimeoutError:
            text = "the node's proxy is not serving this Pod yet: `kubectl describe pod` says why"
        except ConnectionRefusedError:
            text = (
                "waiting for the node's proxy: the DaemonSet lictor-node is not running on this node, or cannot open "
                "this Pod's network: its log says why"
            )
        except (OSError, CommandError) as error:
            text = f"waiting for the node's proxy: {go_text(error) if isinstance(error, OSError) else error}"
        if text != last_message:
            last_message = text
            print(text, file=sys.stderr, flush=True)
        time.sleep(RETRY_INTERVAL)
