"""Real Envoys of every kind accept all that lictor makes of valid inputs whose names, hosts and ports collide.

An Envoy rejects a whole listener or route table for one duplicate, and then keeps what it had before.
LICTOR_MESH_SEED is the first seed, and LICTOR_MESH_SEQUENCES their number.
"""

import asyncio
import os
import time
from collections import Counter

import pytest

from mesh.identity.agent_ca import CertificateSpec, create_authority, issue_certificate
from model.errors import RpcError
from tests.mesh.envoy.apps import HOST
from tests.support.process import free_ports
from tests.support.waiting import until
from tests.system.mesh.envoy.colliding_inputs import Inputs

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from mesh.envoy.resource import CLUSTER, ENDPOINTS, LISTENER, ROUTES
from mesh.envoy.translate import translate_snapshot
from mesh.snapshot.parts import HttpProxy
from tests.mesh.snapshot.world import World

PROXIES = ("direct", "transparent", "ingress-gateway", "api-gateway", "terminating-gateway", "mesh-gateway")
FIRST_SEED = int(os.environ.get("LICTOR_MESH_SEED", "1"))
SEEDS = range(FIRST_SEED, FIRST_SEED + int(os.environ.get("LICTOR_MESH_SEQUENCES", "60")))
CERTIFICATE_NAMES = {"one": ("a.example", "*.example"), "One": ("A.example", "b.a.example"), "two": ("*.example",)}


def create_certificates():
    authority = create_authority(time.time(), 1)
    specs = {name: CertificateSpec("client", dns_names=hosts) for name, hosts in CERTIFICATE_NAMES.items()}
    pairs = {name: issue_certificate(authority, spec._replace(days=1), time.time()) for name, spec in specs.items()}
    return {name: {"Certificate": pair.certificate, "PrivateKey": pair.key} for name, pair in pairs.items()}


async def write_inputs(stand, inputs, accepted):
    """Replace the cluster's state with the inputs that its servers accept, and return the proxies among them."""
    stand.server = World().server
    for service in inputs.instances():
        await stand.register("services", HOST, **service)
    for entry in inputs.entries():
        try:
            await stand.write(**entry)
        except RpcError:
            continue
        accepted[entry["Kind"]] += 1
    await stand.bind()
    proxies = {}
    for name in PROXIES:
        try:
            proxies[name] = await stand.register("proxies", HOST, **inputs.proxy(name))
        except RpcError:
            continue
    return proxies


def list_tables(snapshot, is_inbound):
    listeners = [item for item in snapshot.listeners if (item.direction == "inbound") == is_inbound]
    chains = [chain for item in listeners for chain in (*item.chains, item.default) if chain is not None]
    return {chain.proxy.routes for chain in chains if isinstance(chain.proxy, HttpProxy)}


async def configure(stand, name, service):
    """Give an Envoy the resources of a proxy, and wait until it has accepted or rejected them."""
    snapshot, plane = await stand.compose(service), stand.plane
    untranslated = []
    resources = translate_snapshot(snapshot, untranslated.append)
    assert not untranslated
    plane.set(name, resources)
    inbound, others = (list_tables(snapshot, is_inbound) for is_inbound in (True, False))
    assert not inbound & others, "calls in one direction would follow the rules for the other"
    expected = {kind: resources[kind] for kind in (CLUSTER, ENDPOINTS, LISTENER)} | {ROUTES: inbound | others}

    def has_answered():
        return plane.refused or all(plane.has_answered(name, kind, names) for kind, names in expected.items())

    await asyncio.to_thread(until, has_answered, logs=stand.logs, interval=0.002)
    return len(snapshot.listeners)


async def test_envoys_accept_everything(stand):
    ports, certificates = {name: free_ports(4) for name in PROXIES}, create_certificates()
    for name in PROXIES:
        stand.start_envoy(name)
    accepted, listeners, rejections = Counter(), Counter(), []
    for seed in SEEDS:
        for name, service in (await write_inputs(stand, Inputs(seed, ports, certificates), accepted)).items():
            listeners[name] += await configure(stand, name, service)
            if stand.plane.refused:
                rejections.append(f"seed {seed}, {name}: {stand.plane.refused[0][-400:]}")
                stand.restart_envoy(name)
    assert not rejections, "\n".join(rejections)
    if len(SEEDS) >= 60:  # Inputs that the servers refuse test nothing.
        assert len(accepted) == 14 and min(accepted.values()) >= len(SEEDS) / 2, accepted
        assert min(listeners[name] for name in PROXIES) >= len(SEEDS) / 2, listeners
