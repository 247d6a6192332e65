"""Takes servers out of Raft before a smaller StatefulSet ends them.

Kubernetes ends all surplus Pods at once, and may restart another one at the same moment. So every server runs this
before it stops, and keeps voting until the surplus servers have no votes.
"""

import asyncio
import logging
from collections.abc import Collection, Sequence
from typing import NamedTuple

import msgspec

from http_client.api.client import AsyncApiClient
from http_client.api.protocol import ApiError, join_path
from kubernetes_controller.client.api import KubernetesApi, KubernetesError
from kubernetes_controller.servers.settings import ServerPod

log = logging.getLogger("lictor.kubernetes")

READ_TIMEOUT, REMOVAL_TIMEOUT = 5.0, 40.0
"""Seconds for reading the StatefulSet, and for all removals; a Pod has 60 to stop."""
PAUSE = 0.5
_UNKNOWN_NAME = "(unknown)"


class Voter(NamedTuple):
    """A member of Raft that votes."""

    id: str
    name: str
    is_healthy: bool
    is_leader: bool


class UnsafeRemoval(Exception):
    """The servers that are to stay have no quorum among themselves."""


def choose_removal(voters: Sequence[Voter], pod: ServerPod, replicas: int) -> Voter | None:
    """Return the voter to remove next; None if all may stay. Raises UnsafeRemoval.

    Servers outside the StatefulSet stay. Failed ones go first, so that those that remain keep their majority.
    """
    staying_names = pod.list_names(replicas)
    has_all_staying = set(staying_names) <= {voter.name for voter in voters}

    def is_surplus(voter: Voter) -> bool:
        if voter.name == _UNKNOWN_NAME:  # Gossip has forgotten it.
            return has_all_staying
        stem, _, number = voter.name.rpartition("-")
        return stem == pod.stateful_set and number.isdecimal() and voter.name not in staying_names

    surplus = [voter for voter in voters if is_surplus(voter)]
    staying = [voter for voter in voters if not is_surplus(voter)]
    if surplus and 2 * sum(voter.is_healthy for voter in staying) <= len(staying):
        raise UnsafeRemoval("the servers that are to stay have no healthy majority")
    return min(surplus, key=lambda voter: (voter.is_healthy, voter.is_leader, voter.name), default=None)


async def read_replicas(api: KubernetesApi, pod: ServerPod) -> int:
    """Return the number of servers that are to run; 0 if the StatefulSet is being deleted, or that is unknown."""
    try:
        async with asyncio.timeout(READ_TIMEOUT):
            found = await api.get(pod.stateful_set_path)
    except (KubernetesError, TimeoutError) as error:
        log.info("cannot read the StatefulSet, so this server stays a member: error=%s", error)
        return 0
    return 0 if found["metadata"].get("deletionTimestamp") else int(found["spec"]["replicas"])


async def has_surplus_pods(api: KubernetesApi, pod: ServerPod, replicas: int) -> bool:
    """Return whether the StatefulSet has Pods beyond its replicas. If not, a server stops without asking the others."""
    pods = await api.list_all(
        f"/api/v1/namespaces/{pod.namespace}/pods", labelSelector="app.kubernetes.io/component=server"
    )
    return not {item["metadata"]["name"] for item in pods} <= set(pod.list_names(replicas))


async def remove_surplus(cluster: AsyncApiClient, pod: ServerPod, replicas: int) -> str:
    """Remove the surplus voters; returns why that has not succeeded in time, or "". `cluster` has those that stay."""
    problem = "no server responds"
    try:
        async with asyncio.timeout(REMOVAL_TIMEOUT):
            while True:
                try:
                    if (voter := choose_removal(await _list_voters(cluster), pod, replicas)) is None:
                        return ""
                    await _remove(cluster, voter)
                except (ApiError, UnsafeRemoval) as error:  # The other Pods do the same, and may have been faster.
                    problem = str(error)
                    await asyncio.sleep(PAUSE)
    except TimeoutError:
        return problem


async def _list_voters(cluster: AsyncApiClient) -> list[Voter]:
    healthy = await _list_healthy(cluster)
    configuration = await cluster.get("/v1/operator/raft/configuration", consistent=True)
    rows = (row for row in configuration["Servers"] if row["Voter"])
    return [Voter(row["ID"], row["Node"], row["ID"] in healthy, row["Leader"]) for row in rows]


async def _list_healthy(cluster: AsyncApiClient) -> Collection[str]:
    response = await cluster.request("GET", "/v1/operator/autopilot/health")
    try:  # With a server that is not healthy, the status is 429.
        return {row["ID"] for row in msgspec.json.decode(response.body)["Servers"] if row["Healthy"]}
    except msgspec.DecodeError:
        raise ApiError(response.text, response.status) from None


async def _remove(cluster: AsyncApiClient, voter: Voter) -> None:
    await cluster.call("DELETE", "/v1/operator/raft/peer", {"id": voter.id})
    log.info("removed a surplus server from Raft: name=%s", voter.name)
    if not voter.is_healthy and voter.name != _UNKNOWN_NAME:  # Its Pod may never say that it leaves.
        await cluster.put(join_path("/v1/agent/force-leave", voter.name))
