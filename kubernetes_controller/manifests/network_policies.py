"""The NetworkPolicies of our own namespace. They also let lictor work where everything else is denied."""

from collections.abc import Iterator, Sequence
from typing import Any

from kubernetes_controller.manifests import parts
from kubernetes_controller.manifests.servers import DNS_PORT, RPC_PORT, SERF_PORT, WAN_SERF_PORT
from kubernetes_controller.manifests.values import DATA_PORT, SERVER, XDS_PORT, TemplateValues
from kubernetes_controller.manifests.yaml_text import Commented, Conditional, document, documents_if, items_for
from model.scrapes import METRICS_PORT

_ANYTHING: list[Any] = [{}]


def documents(values: TemplateValues) -> Iterator[str]:
    """Yield a policy for the servers, and one for our other Pods."""
    agents = [
        {"podSelector": {"matchLabels": parts.labels()}},
        *items_for(values.agent_networks, lambda network: {"ipBlock": {"cidr": network}}),
    ]
    for_all = [*_ports([DATA_PORT, XDS_PORT, DNS_PORT], [DNS_PORT])]
    for_all.append(Conditional(values.server_metrics, {"port": METRICS_PORT}))
    gossip = [SERF_PORT, WAN_SERF_PORT]
    ingress = [
        Commented("Proxies, the cluster's DNS and Prometheus.", {"ports": for_all}),
        Commented("Raft, RPC and gossip.", {"from": agents, "ports": [*_ports([RPC_PORT, *gossip], gossip)]}),
    ]
    servers = _policy("The servers.", SERVER, values.namespace, {"matchLabels": parts.labels("server")}, ingress)
    yield from documents_if(values.own_servers, [servers])
    others = {
        "matchLabels": parts.labels(),
        "matchExpressions": [{"key": parts.COMPONENT, "operator": "NotIn", "values": ["server"]}],
    }
    comment = "The ports of gateways, and those at which a controller wakes Deployments, change at run time."
    yield _policy(comment, "lictor", values.namespace, others, _ANYTHING)


def _ports(tcp: Sequence[int], udp: Sequence[int]) -> Iterator[Any]:
    yield from ({"port": port} for port in tcp)
    yield from ({"port": port, "protocol": "UDP"} for port in udp)


def _policy(comment: str, name: str, namespace: str, selector: dict[str, Any], ingress: list[Any]) -> str:
    spec = {
        "podSelector": selector,
        "policyTypes": ["Ingress", "Egress"],
        "ingress": ingress,
        "egress": Commented("No selector matches the API server, or the hosts of the mesh.", _ANYTHING),
    }
    metadata = parts.metadata(name, namespace)
    return document(
        comment, {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": metadata, "spec": spec}
    )
