"""`kubernetes proxy -grpc-dir`: serves the gRPC program of a Pod that has no Envoy."""

from collections.abc import Sequence
from functools import partial
from typing import Any

from agent.cli.commands.connect.grpc_program import explain_failures, open_directory, serve
from agent.cli.commands.kubernetes.pod_login import PodIdentity, PodLogin, namespace_of
from agent.cli.flags import Flags
from connect_proxy.proxyless.link import AgentAccess, ProgramLink
from connect_proxy.proxyless.runner import serve_readiness
from mesh import naming
from mesh.proxyless.bootstrap import Subject
from model.go.errors import format_address
from rpc.contexts import trusting_context


def serve_program(
    flags: Flags,
    pod: PodIdentity,
    instance: dict[str, Any],
    servers: Sequence[str],
    ca: str,
    login: PodLogin,
    ready: int,
) -> int:
    """Run until a signal; `ca` is that of the servers (PEM), `ready` the port for probes. Raises CommandError."""
    addresses = [format_address(name, flags["grpc-port"]) for name in servers]
    tls = trusting_context(pem=ca) if ca else None
    link = ProgramLink(
        AgentAccess(
            addresses, tls, naming.servers_name(flags["datacenter"]), login.token, explain_failures(login.renew)
        ),
        Subject(instance["ID"], namespace_of(instance), pod.node, pod.uid),
        open_directory(flags["grpc-dir"], is_in_pod=True),
    )
    return serve(link, partial(serve_readiness, "::" if ":" in instance["Address"] else "0.0.0.0", ready))
