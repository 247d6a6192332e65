"""`kubernetes server` and `stop-server`: the start and the end of a server in a Pod of the StatefulSet."""

import asyncio
import json
import os
from pathlib import Path

from agent.cli.client import list_servers
from agent.cli.errors import CommandError
from agent.cli.flags import Flags, limit_arguments
from agent.cli.output_files import write_files
from agent.telemetry.logs import configure_logging
from eventloop.launcher import COMMAND_LINE, compose_command
from http_client.api.client import AsyncApiClient
from http_client.api.protocol import ApiConfig, ApiError
from http_client.request import Tls
from kubernetes_controller.client.api import KubernetesApi, KubernetesError
from kubernetes_controller.client.kubeconfig import AccessError, find_access
from kubernetes_controller.manifests.servers import EXTRA_CONFIG
from kubernetes_controller.manifests.values import DATA_PORT
from kubernetes_controller.secrets import CA
from kubernetes_controller.servers import scale_down, settings
from kubernetes_controller.servers.settings import AUTHORITY_FILE, CONFIG_FILE, TRUST_FILE, ServerPod
from kubernetes_controller.servers.start import ServerStart, StartError, prepare_start
from kubernetes_controller.servers.volume import ServerVolume
from mesh import naming
from model.go.errors import go_text
from rpc.contexts import trusting_context

REQUEST_TIMEOUT = 15.0


def _read_pod() -> ServerPod:
    values = [os.environ.get(name, "") for name in ("POD_NAME", "POD_NAMESPACE", "POD_IP")]
    if not all(values):
        raise CommandError(
            "POD_NAME, POD_NAMESPACE and POD_IP must be set: this command is meant to be run by lictor's manifests"
        )
    return ServerPod(*values)


def start(flags: Flags) -> int:
    """Replace this process with a server agent."""
    pod, directory = _read_pod(), Path(flags["config-dir"])
    configure_logging("info", False)
    try:
        prepared = asyncio.run(_prepare(flags, pod))
    except (AccessError, KubernetesError, StartError) as error:
        raise CommandError(f"Error: {error}") from None
    except OSError as error:
        raise CommandError(f"Error: {go_text(error)}") from None
    keys, datacenter = prepared.keys, flags["datacenter"]
    pair = settings.create_server_certificate(keys, pod, datacenter)
    config = settings.agent_config(
        keys, pod, prepared.expect, datacenter, str(directory), flags["data-dir"], has_trust=bool(prepared.trust)
    )
    configs = {CONFIG_FILE: json.dumps(config), "extra.json": os.environ.get(EXTRA_CONFIG) or "{}"}
    files = {
        AUTHORITY_FILE: keys[CA],
        "server.pem": pair.certificate,
        "server-key.pem": pair.key,
        TRUST_FILE: prepared.trust,
        **configs,
    }
    write_files({directory / name: text.encode() for name, text in files.items()}, 0o600)
    words = [f"-config-file={directory / name}" for name in configs]
    command = compose_command(COMMAND_LINE, "agent", *words, *flags.arguments)
    os.execv(command[0], command)


async def _prepare(flags: Flags, pod: ServerPod) -> ServerStart:
    api = KubernetesApi(find_access(flags["kubeconfig"]))
    try:
        return await prepare_start(api, pod, ServerVolume(Path(flags["data-dir"])), flags["expect"] or None)
    finally:
        await api.close()


def stop(flags: Flags) -> int:
    """Wait until this server may be stopped; if the StatefulSet no longer has its Pod, let it leave."""
    limit_arguments(flags)
    configure_logging("info", False)
    try:
        asyncio.run(_stop(flags, _read_pod()))
    except (AccessError, ApiError, KubernetesError) as error:
        raise CommandError(f"Error: {error}") from None
    except OSError as error:
        raise CommandError(f"Error: {go_text(error)}") from None
    return 0


async def _stop(flags: Flags, pod: ServerPod) -> None:
    api = KubernetesApi(find_access(flags["kubeconfig"]))
    try:
        replicas = await scale_down.read_replicas(api, pod)
        if not replicas or not await scale_down.has_surplus_pods(api, pod, replicas):
            return
    finally:
        await api.close()
    directory, staying = Path(flags["config-dir"]), pod.list_names(replicas)
    config = json.loads((directory / CONFIG_FILE).read_text())
    tls = Tls(trusting_context(str(directory / AUTHORITY_FILE)), naming.servers_name(config["datacenter"]))

    def connect(hosts: list[str]) -> AsyncApiClient:
        agents, token = list_servers(hosts, DATA_PORT, is_secure=True), config["acl"]["tokens"]["initial_management"]
        return AsyncApiClient(ApiConfig(agents, token, load_tls=lambda: tls), REQUEST_TIMEOUT, keep_alive=False)

    if problem := await scale_down.remove_surplus(connect(list(map(pod.host_of, staying))), pod, replicas):
        raise CommandError(f"Error: the surplus servers still vote, so raise the replicas again: {problem}")
    if pod.name not in staying:
        ServerVolume(Path(config["data_dir"])).mark_as_left()
        await connect([pod.address]).put("/v1/agent/leave")
