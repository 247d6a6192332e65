"""The addresses and names of Services, for Pods and nodes: what kube-proxy and a cluster's DNS do.

Addresses are rules of nftables, names are lines of /etc/hosts.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterable

from kubernetes_controller.client.objects import EndpointSlice, Service
from tests.support.kubernetes.control_plane import HOST, PORT
from tests.support.netns import FILES


def rules(services: Iterable[Service], slices: Iterable[EndpointSlice]) -> str:
    """Return the rules that route connections for a Service's address to one of its ready Pods."""
    targets: dict[tuple[str, str], list[tuple[str, dict[str, int]]]] = {}
    for part in slices:
        ports = {port.name or "": port.port or 0 for port in part.ports or ()}
        for endpoint in part.endpoints or ():
            if endpoint.ready and endpoint.addresses:
                targets.setdefault(part.service, []).append((endpoint.addresses[0], ports))
    lines = [f"ip daddr 10.96.0.1 tcp dport 443 dnat to {HOST}:{PORT}"]
    for service in services:
        if service.spec.cluster_ip in ("", "None", "10.96.0.1"):
            continue
        given = {ingress.ip for ingress in service.status.load_balancer.ingress}
        addresses = ", ".join(sorted({service.spec.cluster_ip, *given}))
        for port in service.spec.ports:
            places = [
                f"{pod} . {ports[port.name]}"
                for pod, ports in targets.get(service.metadata.key, ())
                if port.name in ports
            ]
            match = f"ip daddr {{ {addresses} }} {port.protocol.lower()} dport {port.port}"
            if places:
                chosen = ", ".join(f"{number} : {place}" for number, place in enumerate(places))
                lines.append(f"{match} dnat to numgen random mod {len(places)} map {{ {chosen} }}")
    body = "\n".join(lines)
    return f"""
add table ip services
delete table ip services
table ip services {{
chain from_pods {{ type nat hook prerouting priority -100
{body}
}}
chain from_nodes {{ type nat hook output priority -100
{body}
}}
chain back {{ type nat hook postrouting priority 100
ct status dnat masquerade
}}
}}
"""


def hosts(services: Iterable[Service], slices: Iterable[EndpointSlice], own: str = "") -> str:
    """The names of Services, and of the Pods of headless ones, for a Pod in the namespace `own`.

    A short name is that of its own namespace's Service, if that has one.
    """
    services = list(services)
    taken = {service.metadata.name for service in services if service.metadata.namespace == own}
    lines = ["127.0.0.1 localhost", "10.96.0.1 kubernetes.default.svc"]
    for service in services:
        namespace, name = service.metadata.key
        if service.spec.cluster_ip not in ("", "None"):
            names = (f"{name}.{namespace}{suffix}" for suffix in (".svc", ".svc.cluster.local", ""))
            short = [name] if namespace == own or name not in taken else []
            lines.append(" ".join((service.spec.cluster_ip, *names, *short)))
    for part in slices:
        for endpoint in part.endpoints or ():
            if endpoint.target_ref is not None and endpoint.addresses:
                namespace, name = part.service
                lines.append(f"{endpoint.addresses[0]} {endpoint.target_ref.name}.{name}.{namespace}.svc")
    return "\n".join(lines) + "\n"


def tell(namespace: str, text: str) -> None:
    """Replace a Pod's hosts file."""
    file = FILES / namespace / "hosts"
    if file.exists():
        file.write_text(text)  # In place, because the Pod's processes hold this very file.


def apply(text: str) -> None:
    """Apply rules in this process's network namespace."""
    subprocess.run(["nft", "-f", "-"], input=text, text=True, check=True)
