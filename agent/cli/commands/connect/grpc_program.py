"""`connect grpc`: runs a gRPC program in the mesh without a proxy, or runs beside one."""

import asyncio
import contextlib
import shutil
import tempfile
from collections.abc import Awaitable, Callable
from typing import Any

from agent.cli.client import create_client
from agent.cli.commands.connect.envoy_grpc import check_grpc_port, find_grpc_port
from agent.cli.commands.connect.service_token import TokenUse, find_token_source, is_stored_token, obtain_service_token
from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from connect_proxy.proxyless.directory import ENVIRONMENT_FILE, ProgramDirectory
from connect_proxy.proxyless.link import AgentAccess, ProgramLink, RenewalError
from connect_proxy.proxyless.runner import run_link, run_program
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from mesh.proxyless.bootstrap import Subject
from model.go.errors import format_address, go_text
from model.namespaces import stored
from rpc.contexts import trusting_context
from rpc.grpc.status import CallError, Code


def run(flags: Flags) -> int:
    """Return the program's exit code."""
    words = flags.arguments
    if not flags["for"]:
        raise CommandError("Error: -for is required: the ID of the service that the program is")
    if not words and not flags["dir"]:
        raise CommandError("Error: name a program after --, or a directory with -dir")
    if words and shutil.which(words[0]) is None:
        raise CommandError(f"Error: there is no executable {words[0]}")
    api = create_client(flags)
    instance = _fetch_instance(api, flags["for"])
    subject = Subject(instance["ID"], stored(instance.get("Namespace") or ""))
    access = _find_access(flags, api, instance)
    with contextlib.ExitStack() as stack:
        directory = open_directory(flags["dir"] or stack.enter_context(tempfile.TemporaryDirectory(prefix="lictor-")))

        async def work() -> int:
            if words:
                return await run_program(words, directory.environment)
            print(f"Ready. Start the program with the variables in {directory.path / ENVIRONMENT_FILE}", flush=True)
            return await asyncio.Future[int]()

        return serve(ProgramLink(access, subject, directory), work)


def open_directory(path: str, is_in_pod: bool = False) -> ProgramDirectory:
    """Raises CommandError."""
    try:
        return ProgramDirectory(path, is_in_pod)
    except OSError as error:
        raise CommandError(f"Error: cannot use the directory {path}: {error.strerror}") from None


def serve(link: ProgramLink, work: Callable[[], Awaitable[int]]) -> int:
    """See `run_link`. Raises CommandError."""
    try:
        return asyncio.run(run_link(link, work))
    except CallError as error:
        reason = "it needs lictor 0.8 or later" if error.code == Code.UNIMPLEMENTED else error.text
        raise CommandError(f"Error: the agent refuses to configure the program: {reason}") from None
    except OSError as error:
        raise CommandError(f"Error: cannot start the program: {go_text(error)}") from None


def explain_failures(renew: Callable[[str], str]) -> Callable[[str], str]:
    """Return `renew` for an `AgentAccess`, which does not know the errors of commands."""

    def attempt(refused: str) -> str:
        try:
            return renew(refused)
        except (ApiError, CommandError) as error:
            raise RenewalError(str(error)) from None

    return attempt


def _fetch_instance(api: ApiClient, instance_id: str) -> dict[str, Any]:
    instance: dict[str, Any] | None = api.find(f"/v1/agent/service/{instance_id}")
    if instance is None:
        raise CommandError(
            f"Error: the agent has no service with the ID {instance_id}\n"
            "Register it with `lictor services register -grpc-native`; `lictor services list` shows the IDs."
        )
    if instance.get("Kind"):
        raise CommandError(f"Error: {instance_id} is a {instance['Kind']}, and -for needs the ID of a service")
    return instance


def _find_access(flags: Flags, api: ApiClient, instance: dict[str, Any]) -> AgentAccess:
    use = TokenUse(instance["Service"], instance.get("Namespace") or "", is_stored_token(flags, api))
    token = obtain_service_token(api, use.service, use.namespace) if use.is_obtained else api.token
    renew = find_token_source(flags, use)
    port, tls = find_grpc_port(flags, api), None
    if not port.address.port:
        raise CommandError("Error: -grpc-addr must be host:port")
    check_grpc_port(flags, port, "The command")
    if port.authorities is not None:
        tls = trusting_context(pem=port.authorities)
        tls.check_hostname = False  # As for Envoy.
        tls.set_alpn_protocols(["h2"])
    return AgentAccess([format_address(*port.address)], tls, "localhost", token, renew and explain_failures(renew))
