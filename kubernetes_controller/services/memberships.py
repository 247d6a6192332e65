"""Which services a Pod is an instance of, and how it joins and leaves them while it runs. Pure."""

from collections.abc import Callable, Container, Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from kubernetes_controller.client.objects import EndpointHints, Pod, Service, ServicePort
from kubernetes_controller.pods.annotations import PodSettings
from kubernetes_controller.services.port_protocols import (
    declared_protocol,
    declares_no_http,
    is_undeclared,
    list_likely_http,
)
from mesh.services.ports import MAX_PORTS
from mesh.services.service_steering import NO_STEERING, InstanceSteering

JOIN_TIMEOUT = 60.0
"""Seconds after which a running Pod gets the calls of another service even if its proxy has not acknowledged that.

It is enough for a proxy to find another server. Without a limit, a proxy that rejects something unrelated would keep
the Service's selector from ever taking effect.
"""
OVERLAP = 3.0
"""Seconds for which a Pod at least keeps getting the calls of a service that it has left, until successors appear."""
DRAIN = 5.0
"""Seconds for which it still answers them after that."""
MAX_UNLISTED_PORTS = 8
"""Maximum number of ports of no Service at which a proxy recognizes HTTP; each takes a listener."""
STATEFUL_POD = "statefulset.kubernetes.io/pod-name"
"""The label of Pods that belong to a StatefulSet."""

ServiceKey = tuple[str, str]
"""lictor's namespace in stored form, and the name of a service."""


class SelectingService(NamedTuple):
    """A Service that leads to a Pod. One without a selector has `targets`: the Pod's ports by their names."""

    service: Service
    is_ready: bool = False
    zone: str = ""
    targets: Mapping[str, int] | None = None
    hints: EndpointHints | None = None


class PodPort(NamedTuple):
    """A port of a Pod, with its number at the Service's address; that is 0 if the Service does not lead to it."""

    name: str
    number: int
    service_port: int = 0


class Membership(NamedTuple):
    """A Pod as an instance of one service. The first of its `ports` is the default one."""

    name: str
    ports: tuple[PodPort, ...] = ()
    kubernetes_service: str = ""
    cluster_ip: str = ""
    is_ready: bool = False
    zone: str = ""
    is_main: bool = False
    is_direct: bool = False
    """Whether calls to the Pod's own address are calls to this service."""
    namespace: str = ""
    """lictor's namespace, in stored form."""
    has_addresses: bool = True
    """False for the copy in the other namespace of a move, to which Kubernetes' addresses do not lead."""
    undeclared: tuple[int, ...] = ()
    """The Pod's ports that declare no protocol, but are likely to speak HTTP."""
    steering: InstanceSteering = NO_STEERING
    non_http: tuple[int, ...] = ()
    """The Pod's ports for which its Service declares another protocol than HTTP."""
    protocols: tuple[str, ...] = ()
    """What its Service declares for each of the `ports`; empty where that has no effect."""
    handover: tuple[ServiceKey, ...] = ()
    """See `mesh.services.pod_addresses`."""

    @property
    def key(self) -> ServiceKey:
        """The service."""
        return self.namespace, self.name

    @property
    def only_calls(self) -> bool:
        """Whether the Pod has the service's name without getting its calls, as from an account with that name."""
        return not (self.kubernetes_service or self.is_ready)


def compose_steering(service: Service, hints: EndpointHints | None, pod: Pod) -> InstanceSteering:
    """Return how a Service steers calls to a Pod. Kubernetes does not steer those to a headless one."""
    hints = hints or EndpointHints()
    steering = InstanceSteering(
        is_local=service.spec.internal_traffic_policy == "Local",
        by_client=service.spec.session_affinity == "ClientIP",
        prefers_node=bool(hints.for_nodes),
        zones=tuple(hint.name for hint in hints.for_zones or ()),
    )
    if service.spec.cluster_ip == "None" or steering == NO_STEERING:
        return NO_STEERING
    return replace(steering, node_address=pod.status.host_ip)


def choose_memberships(
    pod: Pod,
    settings: PodSettings,
    selections: Sequence[SelectingService],
    has_service: Callable[[str], bool],
    is_granted: Callable[[str], bool],
    keeps_default_port: bool = False,
    opaque: str = "",
) -> list[Membership]:
    """Return a Pod's memberships, the main one first; none if it has neither a Service nor a name in an annotation.

    `has_service` returns whether its namespace has a Service, and `is_granted` whether a binding rule makes its account
    a service. With `keeps_default_port`, such a service's default port is the Pod's first, whatever the Service says.
    `opaque` is the namespace's list of opaque ports.
    """
    account = pod.spec.service_account_name

    def rank(selection: SelectingService) -> tuple[object, ...]:
        metadata = selection.service.metadata
        name = metadata.name
        is_additional = name in settings.additional_services
        preferences = name != settings.service, is_additional, name != account, not is_granted(name)
        return *preferences, metadata.creation_timestamp, name

    memberships: list[Membership] = []
    for selection in sorted(selections, key=rank):
        service, name = selection.service, selection.service.metadata.name
        is_first = not memberships and name not in settings.additional_services
        if not memberships and settings.service not in ("", name):
            if is_first and not has_service(settings.service):
                name = settings.service  # The annotation renames the Service.
            else:
                memberships.append(
                    without_service(pod, settings, settings.service)._replace(is_ready=selection.is_ready)
                )
                is_first = False
        is_own = is_first and keeps_default_port and (name in (settings.service, account) or is_granted(name))
        ports = _ports(pod, settings, selection, is_first, is_own)
        is_ready = selection.is_ready and bool(ports or not service.spec.ports)
        targets = [(port, _target(port, pod, selection)) for port in service.spec.ports]
        undeclared = tuple(number for port, number in targets if is_undeclared(service, port, number, opaque, pod))
        non_http = tuple(number for port, number in targets if declares_no_http(service, port, opaque, pod))
        membership = Membership(name, ports, service.metadata.name, service.spec.cluster_ip, is_ready, selection.zone)
        declared = {
            item.port: declared_protocol(service, item, opaque, [pod]) for item, _ in targets if item.protocol == "TCP"
        }
        membership = membership._replace(protocols=tuple(declared.get(port.service_port, "tcp") for port in ports))
        steering = compose_steering(service, selection.hints, pod)
        memberships.append(membership._replace(undeclared=undeclared, steering=steering, non_http=non_http))
    if settings.service and not memberships:
        return [without_service(pod, settings, settings.service)]
    return memberships


def without_service(pod: Pod, settings: PodSettings, name: str) -> Membership:
    """Return the membership of a Pod in a service that no Service stands for."""
    ports = _name_ports(pod, [PodPort("", number) for number in settings.ports or (settings.port,)])
    return Membership(name, ports, is_ready=pod.status.phase == "Running")


def assign_roles(pod: Pod, memberships: Sequence[Membership], opaque: str = "") -> list[Membership]:
    """Mark the first membership as the main one, and at most one as direct: an address leads to only one service.

    The main one also has the containers' undeclared ports that no Service lists.
    """
    listed = {port.number for item in memberships if item.kubernetes_service for port in item.ports}
    unlisted = sorted(list_likely_http(pod, opaque) - listed)[:MAX_UNLISTED_PORTS]
    main, *others = memberships[0]._replace(undeclared=(*memberships[0].undeclared, *unlisted)), *memberships[1:]
    headless = [item for item in (main, *others) if item.cluster_ip == "None"]
    direct = main if headless or STATEFUL_POD in pod.metadata.labels or not main.kubernetes_service else None
    if headless:
        widest = max(headless, key=lambda item: len(item.ports))
        if not {port.number for port in widest.ports} <= {port.number for port in main.ports}:
            direct = widest
    return [item._replace(is_main=item is main, is_direct=item is direct) for item in (main, *others)]


def _ports(
    pod: Pod, settings: PodSettings, selection: SelectingService, is_main: bool, is_own: bool
) -> tuple[PodPort, ...]:
    """Return the Pod's ports for one Service; annotations can leave some out, and add some to the main service."""
    spec, name = selection.service.spec, selection.service.metadata.name
    declared = [item for item in spec.ports if item.protocol == "TCP"] or spec.ports[:1]
    ports = [PodPort(item.name, number, item.port) for item in declared if (number := _target(item, pod, selection))]
    listed = settings.ports
    if settings.additional_services:
        listed = (settings.additional_services.get(name, settings.port),)
    if listed:
        ports = [port for port in ports if port.number in listed]
    if is_main or name in settings.additional_services or not spec.ports:
        extra = listed or ((settings.port,) if is_own or not spec.ports else ())
        ports += [PodPort("", number) for number in extra if all(port.number != number for port in ports)]
    order = listed or (settings.port,)
    ports.sort(key=lambda port: order.index(port.number) if port.number in order else len(order))
    return _name_ports(pod, ports)


def _target(port: ServicePort, pod: Pod, selection: SelectingService) -> int:
    """Return the Pod's port to which a Service port leads; 0 if there is none."""
    if selection.targets is not None:
        return selection.targets.get(port.name, 0)
    return pod.resolve_port(str(port.target_port)) if port.target_port else port.port


def _name_ports(pod: Pod, ports: Sequence[PodPort]) -> tuple[PodPort, ...]:
    """Give the ports that the Service does not name the names that their containers have, or else their numbers."""
    taken = {port.name for port in ports} | {""}
    named = []
    for port in ports:
        name = port.name
        if not name:
            declared = (item for container in pod.spec.containers for item in container.ports)
            candidates = (*(item.name for item in declared if item.container_port == port.number), str(port.number))
            name = next((candidate for candidate in candidates if candidate not in taken), "")
            taken.add(name)
        if name and port.number:
            named.append(port._replace(name=name))
    return tuple(named[:MAX_PORTS])


class MembershipTransition:
    """Staggers changes to a running Pod's memberships: its proxy and its callers do not learn them at once."""

    __slots__ = ("_changed_at", "_is_inherited", "current", "joining")

    def __init__(self, inherited: Sequence[Membership] = (), now: float = 0.0) -> None:
        """Begin with what the previous leader has registered. Where that is not ready, the Pod may join or drain."""
        self.current = [item._replace(handover=()) for item in inherited]
        """What was last returned."""
        self.joining: tuple[ServiceKey, ...] = ()
        """The services whose calls the Pod does not get yet, because its proxy is not prepared for them."""
        self._changed_at = {("left", *item.key): now - OVERLAP for item in inherited if not item.is_ready}
        """When a membership began, ended or lost its addresses, for as long as that matters."""
        self._is_inherited = bool(inherited)

    def advance(
        self,
        wanted: Sequence[Membership],
        now: float,
        prepared: Container[ServiceKey] = (),
        being_joined: Container[ServiceKey] = (),
    ) -> float | None:
        """Update `current` for the memberships that the Pod should have; returns the seconds until it changes again.

        `prepared` are the new services that its proxy has acknowledged. It stays in a service that it has left while
        that is `being_joined` by other Pods, or while it is joining another one itself.
        """
        before = {item.key: item for item in self.current}
        is_serving = any(item.is_ready for item in self.current)
        previous, self._changed_at = self._changed_at, {}
        waits: list[float] = []

        def is_recent(change: str, key: ServiceKey, seconds: float, has_begun: bool = True) -> bool:
            since = previous.get((change, *key), now if has_begun else None)
            if since is None or since + seconds <= now:
                return False
            self._changed_at[change, *key] = since
            waits.append(since + seconds - now)
            return True

        def leave(old: Membership) -> Membership | None:
            """Return what remains of a membership that has ended; None once it is drained."""
            key, is_new = old.key, ("left", *old.key) not in previous
            may_stay = old.is_ready and is_recent("stayed", key, JOIN_TIMEOUT + OVERLAP, is_new)
            if may_stay and (self.joining or key in being_joined):
                previous["left", *key] = now  # The overlap begins anew.
            if not is_recent("left", key, OVERLAP + DRAIN, old.is_ready):
                return None
            return old._replace(is_ready=old.is_ready and is_recent("left", key, OVERLAP))

        self.current, self.joining = [], ()
        for item in wanted:
            key = item.key
            old = before.pop(key, None)
            has_joined = is_serving if old is None else old.only_calls and bool(item.kubernetes_service)
            if self._is_inherited and old is not None and item.is_ready and not old.is_ready:
                has_joined = True
            if key not in prepared and is_recent("joined", key, JOIN_TIMEOUT, has_joined):
                self.joining += (key,)
                item = item._replace(is_ready=False)
            elif old is not None and old.kubernetes_service and item.only_calls:
                item = leave(old) or item
            if old is not None and old.has_addresses > item.has_addresses and is_recent("moved", key, OVERLAP):
                item = item._replace(has_addresses=True)
            self.current.append(item)
        for rest in filter(None, map(leave, before.values())) if wanted else ():
            self.current.append(rest._replace(is_main=False, is_direct=False))
        self._is_inherited = False
        return min(waits, default=None)
