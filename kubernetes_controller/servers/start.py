"""Finds what a server needs before its agent starts: the keys, the number of servers, and the mesh to continue."""

import asyncio
import logging
from typing import NamedTuple

from kubernetes_controller.client.api import KubernetesApi, KubernetesError
from kubernetes_controller.kept_objects import object_path
from kubernetes_controller.manifests.values import SECRET
from kubernetes_controller.secrets import TRUST, TRUST_SECRET, decode_secret, ensure_secret
from kubernetes_controller.servers.settings import KEYS, ServerPod, generate_secrets
from kubernetes_controller.servers.volume import ServerVolume

log = logging.getLogger("lictor.kubernetes")

KEYS_POLL_INTERVAL = 1.0
LOG_EVERY = 30
"""A wait for the keys is logged once in this many polls."""


class StartError(Exception):
    """The server must not start; the message says what to do."""


class _OlderVolume(Exception):
    """Another server's volume, which the argument names, may have the keys."""


class ServerStart(NamedTuple):
    """What a server starts with. `trust` is the export of the mesh's CA, or ""."""

    keys: dict[str, str]
    expect: int
    trust: str


async def prepare_start(api: KubernetesApi, pod: ServerPod, volume: ServerVolume, expect: int | None) -> ServerStart:
    """Wait for the keys. Without `expect`, the StatefulSet has the number of servers.

    Raises StartError, KubernetesError, OSError.
    """
    if earlier := volume.set_aside_if_left():
        log.info("this server had left the cluster, and joins as a new one: earlier_data=%s", earlier)
    keys, copy = await _wait_for_keys(api, pod, volume), volume.read_keys()
    if copy and volume.has_data and all(keys[name] != copy.get(name) for name in KEYS):
        raise StartError(
            f"the Secret {SECRET} has the keys of another installation than this server's volume. "
            "Delete the Secret, and this server restores it; or delete the volume's claim, if its data is obsolete"
        )
    volume.write_keys(keys)
    if expect is None:
        replicas = (await api.get(pod.stateful_set_path))["spec"]["replicas"]
        # A Pod that the StatefulSet is about to end must not take itself for the only server.
        expect = max(replicas, int(pod.name.rpartition("-")[2]) + 1)
    return ServerStart(keys, expect, await _read_trust(api, pod, volume))


async def _wait_for_keys(api: KubernetesApi, pod: ServerPod, volume: ServerVolume) -> dict[str, str]:
    polls = 0
    while True:
        try:
            return await ensure_secret(api, pod.namespace, SECRET, lambda: _provide_keys(api, pod, volume), KEYS)
        except _OlderVolume as error:
            if polls % LOG_EVERY == 0:
                log.info("waiting for the server with the oldest volume to fill the Secret %s: claim=%s", SECRET, error)
        polls += 1
        await asyncio.sleep(KEYS_POLL_INTERVAL)


async def _provide_keys(api: KubernetesApi, pod: ServerPod, volume: ServerVolume) -> dict[str, str]:
    """Return the keys for a Secret that lacks them: the volume's copy, or new ones for a new installation."""
    if copy := volume.read_keys():
        log.warning("restoring the Secret %s from this server's volume", SECRET)
        return copy
    if volume.has_data:
        raise StartError(
            f"the Secret {SECRET} lacks the keys with which this server's data was written, and new ones would cut it "
            "off from the other servers and from all proxies. Restore the Secret, or restart a server that has a copy"
        )
    claims = await api.list_all(
        f"/api/v1/namespaces/{pod.namespace}/persistentvolumeclaims", labelSelector="app.kubernetes.io/component=server"
    )
    ages = {claim["metadata"]["name"]: claim["metadata"]["creationTimestamp"] for claim in claims}
    own, oldest = f"data-{pod.name}", min(ages, key=ages.__getitem__, default="")
    if own in ages and ages[oldest] < ages[own]:
        raise _OlderVolume(oldest)
    return generate_secrets()


async def _read_trust(api: KubernetesApi, pod: ServerPod, volume: ServerVolume) -> str:
    try:
        secret = await api.find(object_path("Secret", pod.namespace, TRUST_SECRET))
    except KubernetesError as error:
        if error.status != 403 or not volume.has_data:  # A new image may run before the new manifests are applied.
            raise
        return ""
    return decode_secret(secret or {}).get(TRUST, "")
