"""ServiceEntry, Sidecar and Gateway as configuration entries, and what they report."""

from typing import Any

import pytest
import yaml

from mesh.documents.names import Names
from mesh.documents.translation import Translation, translate
from model.structs.config_entries import ClientAddressConfig

PORT = "ports: [{number: 80, protocol: HTTP}]"


class Cluster(Names):
    in_kubernetes = True


def translated(kind: str, spec: str, names: Names | None = None, metadata: str = "", group: str = "") -> Translation:
    version = f"{group or 'networking.istio.io'}/v1"
    text = (
        f"{{apiVersion: {version}, kind: {kind}, metadata: {{name: a, namespace: team, {metadata}}}, spec: {{{spec}}}}}"
    )
    return translate([yaml.safe_load(text)], names)


def entry(translation: Translation, kind: str) -> Any:
    (found,) = [item.entry for item in translation.entries if item.key.kind == kind]
    return found


@pytest.mark.parametrize(
    ("spec", "field"),
    [
        (f"hosts: ['*'], {PORT}", "spec.hosts[0]"),
        (f"hosts: ['*.example'], {PORT}, resolution: DNS", "spec.resolution"),
        (f"hosts: [a.example], {PORT}, addresses: [10.0.0.0/33]", "spec.addresses[0]"),
        (f"hosts: [a.example], {PORT}, resolution: STATIC, endpoints: [{{address: b.example}}]", "spec"),
        (f"hosts: [a.example], {PORT}, endpoints: [{{address: 'unix:///run/a'}}]", "spec.endpoints[0].address"),
        ("hosts: [a.example], ports: [{number: 70000}]", "spec.ports[0].number"),
        (f"hosts: [a.b.example, a-b.example], {PORT}", "spec.hosts"),
    ],
)
def test_an_invalid_service_entry_is_refused_by_its_field(spec: str, field: str) -> None:
    assert [item.field for item in translated("ServiceEntry", spec, Cluster()).problems if item.refused] == [field]


def test_only_a_service_entry_defines_external_hosts_on_kubernetes() -> None:
    external = "{host: a.example, allNamespaces: true, ports: [{number: 80, protocol: http, resolution: dns}]}"
    spec = f"services: [{{name: a, external: {external}}}]"
    assert not translated("TerminatingGateway", spec, group="consul.hashicorp.com").problems
    (problem,) = translated("TerminatingGateway", spec, Cluster(), group="consul.hashicorp.com").problems
    assert problem.refused and "only a ServiceEntry" in problem.reason


def test_a_workload_entry_that_nothing_selects_is_reported_on_kubernetes() -> None:
    (problem,) = translated("WorkloadEntry", "address: 192.0.2.1", Cluster()).problems
    assert "no ServiceEntry" in problem.reason


def test_a_sidecar_from_a_file_stays_in_its_namespace() -> None:
    policy = entry(translated("Sidecar", "egress: [{hosts: ['./*']}]"), "workload-policy")
    assert (policy.selector.kubernetes_namespace, policy.egress.hosts) == ("team", ["team/*", "default/*"])


def test_a_sidecar_names_services_of_the_catalog() -> None:
    hosts = "['*/*.service.consul', './db.service.shop.ns.consul', '*/*.virtual.data.ns.consul', '~/a.service.consul']"
    policy = entry(translated("Sidecar", f"egress: [{{hosts: {hosts}}}]"), "workload-policy")
    assert policy.egress.hosts == ["default/*", "shop/db", "data/*", "~default/a"]


def test_servers_of_a_gateway_pass_tls_through_or_stay_closed() -> None:
    servers = """servers: [
        {port: {number: 443, protocol: HTTPS}, hosts: [a.example], tls: {mode: PASSTHROUGH}},
        {port: {number: 443, protocol: HTTPS}, hosts: [b.example],
         tls: {mode: SIMPLE, credentialName: b, minProtocolVersion: TLSV1_3}},
        {port: {number: 444, protocol: HTTPS}, hosts: ['*'], tls: {mode: MUTUAL, credentialName: b}},
        {port: {number: 27017, protocol: MONGO}, hosts: [a.example, b.example]}]"""
    found = translated("Gateway", servers)
    assert [
        (item.port, item.protocol, item.hostname, item.tls.min_version)
        for item in entry(found, "api-gateway").listeners
    ] == [
        (443, "tls", "a.example", ""),
        (443, "http", "b.example", "TLSv1_3"),
        (27017, "tcp", "", ""),
    ]
    assert [(item.field, item.refused) for item in found.problems] == [("spec.servers[2].tls.mode", False)]


def test_the_topology_comes_from_annotations_and_from_the_mesh() -> None:
    topology, expected = "gatewayTopology: {numTrustedProxies: 2, proxyProtocol: {}}", ClientAddressConfig(True, 2)
    annotations = f"annotations: {{proxy.istio.io/config: '{topology}'}}"
    of_istio = translated("Gateway", "servers: [{port: {number: 80, protocol: HTTP}, hosts: ['*']}]", None, annotations)
    spec = f"listeners: [{{name: a, port: 80, protocol: HTTP}}], infrastructure: {{{annotations}}}"
    of_api = translated("Gateway", spec, group="gateway.networking.k8s.io")
    spec = f"meshConfig: {{defaultConfig: {{{topology}}}, outboundTrafficPolicy: {{mode: REGISTRY_ONLY}}}}"
    of_mesh = translated("IstioOperator", spec, group="install.istio.io")
    for found, kind in ((of_istio, "api-gateway"), (of_api, "api-gateway"), (of_mesh, "mesh")):
        assert (entry(found, kind).client_address, found.problems) == (expected, ())
    assert entry(of_mesh, "workload-policy").egress.outbound_policy == "registry-only"
