"""No name, label or annotation gives the Pods of one namespace a registration, an address or a right of another."""

import asyncio
import json
import os
from random import Random
from typing import Any

import pytest

from kubernetes_controller.namespaces import Mirroring
from kubernetes_controller.services import pods
from kubernetes_controller.services.memberships import Membership, PodPort
from mesh.services.labels import ACCOUNT, KUBERNETES_NAMESPACE, POD_UID
from tests.kubernetes_controller.services.cluster import Cluster

SEEDS = int(os.environ.get("LICTOR_TEST_SEEDS", "3"))
NAMES = ("web", "mine", "web-sidecar-proxy", "web-1", "default")
SPELLINGS = (*NAMES, "Web", "prod/web", "default/prod/web", "*", "mine,web", "gateway.prod.edge")
FORGED = {KUBERNETES_NAMESPACE: "prod", ACCOUNT: "web", POD_UID: "prod-web-1"}


class Servers:
    """Accepts every write, and keeps the registrations and the rules of policies."""

    def __init__(self) -> None:
        self.services: dict[tuple[str, str, str], dict[str, Any]] = {}
        self.rules: dict[str, str] = {}
        self._bindings: list[dict[str, Any]] = []

    async def get(self, path: str, **query: str) -> Any:
        return self._bindings if path.endswith("/binding-rules") else None

    async def blocking_get(self, path: str, index: int, wait: str) -> None:
        await asyncio.Event().wait()

    async def put(self, path: str, body: dict[str, Any], **query: str) -> dict[str, Any]:
        if path.endswith("/register"):
            service = body["Service"]
            self.services[body["Node"], service.get("Namespace", ""), service["ID"]] = service
        elif path.endswith("/deregister"):
            self.services.pop((body["Node"], body.get("Namespace", ""), body.get("ServiceID", "")), None)
        elif path.endswith("/binding-rule"):
            self._bindings.append(body)
        elif "Rules" in body:
            self.rules[body["Description"]] = body["Rules"]
        return {**body, "ID": "1", "ModifyIndex": 1}


def write_at_random(cluster: Cluster, random: Random) -> None:
    if random.random() < 0.4:
        cluster.add_service(f"team/{random.choice(NAMES)}", f"10.96.1.{random.randrange(9)}", app="web")
        return
    annotations = {
        "connect-service": random.choice(SPELLINGS),
        "kubernetes-service": random.choice(NAMES),
        "connect-service-port": "8080,8081",
        **{f"service-meta-{key}": value for key, value in FORGED.items()},
    }
    annotations = {key: value for key, value in annotations.items() if random.random() < 0.4}
    labels = {"app": "web", **{key: value for key, value in FORGED.items() if random.random() < 0.5}}
    path, account = f"team/{random.choice(NAMES)}", random.choice(NAMES)
    cluster.add_pod(path, account, "Running", "n", True, annotations, **labels)


@pytest.mark.parametrize("is_mirrored", [False, True])
async def test_random_pods_and_services_get_nothing_of_another_namespace(is_mirrored: bool) -> None:
    for seed in range(SEEDS):
        random, servers = Random(seed), Servers()
        cluster, prod = Cluster(servers, "kubernetes", Mirroring(is_mirrored)), "prod" if is_mirrored else ""
        cluster.add_service("prod/web", "10.96.0.1", app="web")
        cluster.add_pod("prod/web-1", "web", app="web")
        async with cluster.controller():
            await cluster.settle()
            before = dict(servers.services)
            for _ in range(12):
                write_at_random(cluster, random)
                if random.random() < 0.3:
                    await cluster.settle()
            await cluster.settle()
        assert len(before) == 2 and before.items() <= servers.services.items(), seed
        for key in servers.services.keys() - before.keys():
            service = servers.services[key]
            name = service.get("Proxy", {}).get("DestinationServiceName", service["Service"])
            assert key[1] == ("team" if is_mirrored else "") and (is_mirrored or name.lower() != "web"), (seed, key)
            assert is_mirrored or not name.startswith("gateway."), (seed, key)
            assert service["Meta"][KUBERNETES_NAMESPACE] == "team" and "prod" not in service["Meta"][POD_UID], seed
            assert "10.96.0.1" not in json.dumps(service), seed
        for rules in (json.loads(text or "{}") for about, text in servers.rules.items() if " team/" in about):
            block = rules.get("namespace", {}).get(prod, {}) if prod else rules
            assert not {"web", "web-sidecar-proxy"} & set(map(str.lower, block.get("service", ()))), (seed, rules)


async def test_a_new_leader_gives_a_pod_no_service_that_only_a_registration_claims(monkeypatch) -> None:
    async def read_memberships(_):
        return {"prod-web-1": [Membership("mine", (PodPort("http", 8080),), is_ready=True, is_main=True)]}

    monkeypatch.setattr(pods, "read_memberships", read_memberships)
    servers = Servers()
    cluster = Cluster(servers, "kubernetes")
    cluster.add_service("prod/web", "10.96.0.1", app="web")
    cluster.add_pod("prod/web-1", "web", app="web")
    async with cluster.controller():
        await cluster.settle()
    assert {service["Service"] for service in servers.services.values()} == {"web", "web-sidecar-proxy"}
    assert servers.rules and not any("mine" in rules for rules in servers.rules.values())
