"""What the name of a listener stands for: the address of a program's server, or a target that it dials."""

from collections.abc import Callable, Collection
from functools import partial
from typing import NamedTuple
from urllib.parse import unquote

from agent.dns.names import parse_with_namespaces
from agent.proxies.snapshot_handle import Compose
from mesh.naming import PREPARED_QUERY
from mesh.proxyless.bootstrap import SERVER_PREFIX
from mesh.proxyless.compose import DialedTarget, compose_server, compose_target
from mesh.proxyless.resources import ListenerResources
from mesh.proxyless.servers import GrpcServerAddress, close_server, translate_server
from mesh.proxyless.targets import close_target, translate_target
from mesh.services.native import CALLS_FAIL, DENIES_ALL
from mesh.snapshot.parts import Snapshot
from model.namespaces import DEFAULT_NAMESPACE, is_valid_name
from model.structs.catalog import Upstream

_FORMS = "dial NAME, NAME.service.consul or NAME.NAMESPACE.svc.cluster.local, each with or without :PORT"


class ListenerKey(NamedTuple):
    """The name of a listener; and of the process that wants it, the peers in its bootstrap file and its library."""

    name: str
    peers: frozenset[str] = frozenset()
    library: str = ""
    revocations: int | None = None
    """For a running server: those of the roots that it has read. One that starts has read the current roots."""


class ListenerPlan(NamedTuple):
    """How to get the resources for a name; `close` gives those that let no call pass, for a reason."""

    compose: Compose
    translate: Callable[[Snapshot], ListenerResources]
    close: Callable[[str], ListenerResources]
    port: int | None = None
    """That of a server."""


def plan_listener(key: ListenerKey, domains: Collection[str]) -> ListenerPlan:
    """`domains` are those of the agent's DNS. Raises ValueError."""
    name, peers, library, revocations = key
    if name.startswith(SERVER_PREFIX):
        host, port = _split_port(unquote(name.removeprefix(SERVER_PREFIX)))
        address = GrpcServerAddress(name, host.strip("[]"), port, library)
        return ListenerPlan(
            partial(compose_server, port),
            partial(translate_server, address, revocations=revocations or 0),
            lambda reason: close_server(address, DENIES_ALL + reason),
            port,
        )
    return ListenerPlan(
        partial(compose_target, parse_target(name, domains)),
        partial(translate_target, name, peers, library),
        lambda reason: close_target(name, CALLS_FAIL + reason),
    )


def parse_target(name: str, domains: Collection[str]) -> DialedTarget:
    """Parse what follows `xds:///`. Raises ValueError."""
    host, number = _split_port(name)
    labels = host.removesuffix(".").split(".")
    if not all(label.isascii() and label.replace("-", "a").replace("_", "a").isalnum() for label in labels):
        raise ValueError(_FORMS)
    for suffix in (domain.lower().split(".") for domain in domains):
        if len(labels) > len(suffix) + 1 and [label.lower() for label in labels[-len(suffix) :]] == suffix:
            return DialedTarget(_parse_dns_name(labels[: -len(suffix)]), number)
    place = labels[1].lower() if len(labels) > 1 else ""
    if place and not (is_valid_name(place) and labels[2:3] in ([], ["svc"])):
        raise ValueError(_FORMS)
    return DialedTarget(Upstream(destination_name=labels[0]), number, place)


def _parse_dns_name(labels: list[str]) -> Upstream:
    parsed = parse_with_namespaces(labels, "")
    if parsed.kind not in ("service", "connect", "virtual", "query"):
        raise ValueError(_FORMS)
    if parsed.tag:
        raise ValueError("the mesh knows no tags in names: select instances with a service-resolver")
    return Upstream(
        destination_type=PREPARED_QUERY if parsed.kind == "query" else "",
        destination_name=parsed.name,
        destination_namespace=parsed.namespace or DEFAULT_NAMESPACE,
        destination_peer=parsed.peer,
        destination_port=parsed.port,
        datacenter=parsed.datacenter,
    )


def _split_port(text: str) -> tuple[str, int]:
    host, colon, port = text.rpartition(":")
    if not colon:
        return text, 0
    if not (port.isascii() and port.isdigit() and int(port) < 1 << 16):
        raise ValueError("what follows the colon is not a port number")
    return host, int(port)
