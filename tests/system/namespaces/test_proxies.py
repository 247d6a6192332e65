"""Real Envoys for services with equal names and IDs in two namespaces, each with a token for only its own service."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any, NamedTuple

import grpc
import pytest

from tests.mesh.envoy.apps import HOST, ask, envoy_binary
from tests.support.netns import call_in_process, ports_of_its_own
from tests.support.process import dev_agent, free_ports
from tests.support.tools import lacking
from tests.support.waiting import until
from tests.system.conformance.dataplane.messages import METHODS, decode, encode
from tests.system.mesh.live.caller import Caller
from tests.system.mesh.live.mesh import Mesh

ROOT = "b1950ac4-59f7-4a2b-8be4-1d3f2a60e4c1"
DISCOVER = 'namespace_prefix "" { service_prefix "" { policy = "read" } node_prefix "" { policy = "read" } }'
OWN = {"prod": 5000, "staging": 5001}
"""Where each `web` calls the `db` of its own namespace."""
ACROSS, INGRESS = 5002, 5003
"""Where `staging/web` calls `prod/db`, and where the ingress gateway listens."""


class Namesakes(NamedTuple):
    mesh: Mesh
    tokens: dict[str, str]
    """That of each namespace's `db`."""


@pytest.fixture(scope="module")
def namesakes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Namesakes]:
    """Each `db` has an Envoy of its own; both `web` share that of the host."""
    if envoy_binary() is None:
        lacking("needs Envoy: the extra `envoy` brings it")
    tokens = {"initial_management": ROOT, "agent": ROOT, "default": ROOT}
    acl = {"enabled": True, "default_policy": "deny", "tokens": tokens}
    folder = tmp_path_factory.mktemp("namesakes")
    with ports_of_its_own(), dev_agent(folder, acl=acl, ports={"grpc": free_ports(1)[0]}) as agent:
        mesh, own_tokens = Mesh([], agent), {}

        def create_token(**fields: Any) -> str:
            return str(agent.json("PUT", "/v1/acl/token", fields)["SecretID"])

        try:
            agent.json("PUT", "/v1/namespace", {"Name": "prod"})  # Rules for namespaces may be written from now on.
            agent.json("PUT", "/v1/acl/policy", {"Name": "discover", "Rules": DISCOVER})
            mesh.write("proxy-defaults", "global", Config={"protocol": "http"})
            address = f"-grpc-addr={HOST}:{agent.ports['grpc']}"
            for namespace, port in OWN.items():
                defaults = {"PolicyDefaults": [{"Name": "discover"}]}
                agent.json("PUT", "/v1/namespace", {"Name": namespace, "ACLs": defaults})
                mesh.write(
                    "service-intentions", "db", Namespace=namespace, Sources=[{"Name": "web", "Action": "allow"}]
                )
                token = own_tokens[namespace] = create_token(
                    Namespace=namespace, ServiceIdentities=[{"ServiceName": "db"}]
                )
                mesh.serve(f"{namespace}/db", Token=token, envoy=(f"-token={token}", address))
                upstreams = [{"DestinationName": "db", "LocalBindPort": port}]
                if namespace == "staging":
                    upstreams.append({"DestinationName": "db", "DestinationNamespace": "prod", "LocalBindPort": ACROSS})
                token = create_token(Namespace=namespace, ServiceIdentities=[{"ServiceName": "web"}])
                mesh.serve(f"{namespace}/web", Token=token, sidecar={"Proxy": {"Upstreams": upstreams}}, envoy=None)
            rules = 'namespace_prefix "" { service "web" { policy = "write" } } agent_prefix "" { policy = "read" }'
            agent.json("PUT", "/v1/acl/policy", {"Name": "host", "Rules": rules})
            mesh.start_host_envoy(f"-token={create_token(Policies=[{'Name': 'host'}])}")
            mesh.start_gateway("edge", "ingress", f"-address={HOST}:{INGRESS + 1}", f"-token={ROOT}")
            until(lambda: all(Caller(port).ask().endswith("/db") for port in OWN.values()), logs=mesh.logs)
            yield Namesakes(mesh, own_tokens)
        finally:
            mesh.stop()


def test_calls_reach_only_the_namespace_that_they_name(namesakes: Namesakes) -> None:
    mesh = namesakes.mesh
    for namespace, port in OWN.items():
        with Caller(port) as caller:
            assert {caller.ask() for _ in range(20)} == {f"{namespace}/db"}
    until(lambda: Caller(ACROSS).ask() == "403", logs=mesh.logs)
    sources = [{"Name": "web", "Namespace": namespace, "Action": "allow"} for namespace in OWN]
    mesh.write("service-intentions", "db", Namespace="prod", Sources=sources)
    until(lambda: Caller(ACROSS).ask() == "prod/db", logs=mesh.logs)

    for namespace in OWN:
        flags = f"-service={namespace}/db", "-ingress-gateway=edge", f"-port={INGRESS}", "-protocol=http"
        with mesh.agent.running("connect", "expose", *flags) as expose:
            assert expose.wait(60) == 0, expose.communicate()
    until(lambda: all(_through_ingress(namespace) == f"{namespace}/db" for namespace in OWN), logs=mesh.logs)


def _through_ingress(namespace: str) -> str | None:
    return ask(INGRESS, host=f"db.ingress.{namespace}.ns.consul").got.get("x-from")


def test_a_token_shows_only_the_proxy_of_its_own_namespace(namesakes: Namesakes) -> None:
    mesh, tokens = namesakes
    agent, token = mesh.agent, tokens["prod"]
    with agent.running("connect", "tap", "-json", "-max=10", f"-token={token}", "db") as tap:

        def call_both() -> bool:
            for namespace, port in OWN.items():
                ask(port, f"/{namespace}")
            return tap.poll() is not None

        # An Envoy reports only while it is tapped.
        with agent.running("connect", "tap", "-json", "-max=10", "-source=staging/web", "staging/db") as other:
            until(lambda: call_both() and other.poll() is not None, logs=mesh.logs)
            for namespace, process in zip(OWN, (tap, other), strict=True):
                shown = [json.loads(line) for line in process.communicate()[0].splitlines()]
                assert {(item["SourceNamespace"], item["Path"]) for item in shown} == {(namespace, f"/{namespace}")}
    for path in (
        "tap/staging/db?",
        "proxy-state/db-sidecar-proxy?ns=staging&",
        "proxy-status/no-such-proxy?ns=staging&",
    ):
        assert agent.request("GET", f"/v1/agent/connect/{path}token={token}")[0] == 403

    method = "hashicorp.consul.dataplane.DataplaneService/GetEnvoyBootstrapParams"
    request_type, response_type = METHODS[method]
    proxy = {"node_name": agent.json("GET", "/v1/agent/self")["Config"]["NodeName"], "service_id": "db-sidecar-proxy"}
    for named, expected in (("", "prod"), ("staging", "staging")):
        request = encode(request_type, proxy | {"namespace": named})
        response = call_in_process(call_grpc, agent.ports["grpc"], method, request, token)
        assert decode(response_type, response)["namespace"] == expected


def call_grpc(port: int, method: str, request: bytes, token: str) -> bytes:
    with grpc.insecure_channel(f"{HOST}:{port}") as channel:
        return channel.unary_unary(f"/{method}")(request, metadata=[("x-consul-token", token)], timeout=30)
