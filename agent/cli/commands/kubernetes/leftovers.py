"""`kubernetes purge` and `protect`: what stays when lictor is uninstalled."""

import asyncio
from collections.abc import Awaitable, Callable

from agent.cli.errors import CommandError
from agent.cli.flags import Flags, limit_arguments
from agent.cli.output import confirm
from kubernetes_controller.client.api import KubernetesApi, KubernetesError
from kubernetes_controller.client.kubeconfig import AccessError, find_access
from kubernetes_controller.kept_objects import mark_as_kept
from kubernetes_controller.manifests.upgrade_hook import FORMER_OBJECTS
from kubernetes_controller.purge import find_running_part, list_leftovers


def _run(flags: Flags, work: Callable[[KubernetesApi, Flags], Awaitable[int]]) -> int:
    async def run() -> int:
        api = KubernetesApi(find_access(flags["kubeconfig"]))
        try:
            return await work(api, flags)
        finally:
            await api.close()

    limit_arguments(flags)
    try:
        return asyncio.run(run())
    except (AccessError, KubernetesError) as error:
        raise CommandError(f"Error: {error}") from None


def purge(flags: Flags) -> int:
    """Delete the volumes, keys, definitions and documents of an installation that has been uninstalled."""
    return _run(flags, _purge)


async def _purge(api: KubernetesApi, flags: Flags) -> int:
    namespace = flags["namespace"]
    if part := await find_running_part(api, namespace):
        raise CommandError(f"Error: {part} exists: uninstall lictor first. Nothing was deleted")
    leftovers = await list_leftovers(api, namespace)
    if not leftovers:
        print(f"Nothing is left of an installation in the namespace {namespace}.")
        return 0
    print(f"This deletes for good, in the cluster at {api.access.url}:")
    for leftover in leftovers:
        print(f"  {leftover.description}")
    if not flags["yes"] and not confirm("purge"):
        print("Nothing was deleted.")
        return 1
    for leftover in leftovers:
        await api.delete(leftover.path)
    print("Deleted.")
    return 0


def protect(flags: Flags) -> int:
    """Keep the tools that have applied the manifests of 0.8 or earlier from deleting their Secrets."""
    return _run(flags, _protect)


async def _protect(api: KubernetesApi, flags: Flags) -> int:
    for kind, name in FORMER_OBJECTS:
        if await mark_as_kept(api, kind, flags["namespace"], name):
            print(f"The {kind} {name} stays until `lictor kubernetes purge`.")
    return 0
