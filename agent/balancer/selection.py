"""Which instances a service's address leads to. Pure.

The structs have only the fields of the HTTP API that are needed, since a response may have thousands of instances.
"""

import functools
import ipaddress
import re
from collections import Counter
from collections.abc import Sequence

import msgspec

from agent.balancer.tables import MAPPED_PREFIX, Backend, Table
from mesh.policies.selection import Policies, Workload, may_select, selects
from mesh.policies.summaries import restricts_calls
from model.compat.consul_support import RESTRICTION, find_policy_losses
from model.kinds import CRITICAL, WARNING
from model.namespaces import qualified, stored
from model.structs.workload_policy import WorkloadPolicyConfigEntry

PORTS_KEY = "balance-ports"
"""The key in the metadata of `service-defaults` that asks for balancing."""
MAX_PORTS = 64
_OTHER_GUARDS = ("EnvoyExtensions", "JWTProviders", "MutualTLS")
"""The parts of a policy that may refuse a call before or after the decision about it."""
_PORT = re.compile(r"\s*([0-9]{1,5})(?:\s*=\s*([a-z0-9-]+))?\s*")


class _Json(msgspec.Struct, rename="pascal", frozen=True, gc=False):
    pass


class Entry(_Json, frozen=True):
    """A configuration entry that is named after a service."""

    name: str
    namespace: str = ""
    meta: dict[str, str] | None = None
    create_index: int = 0

    @property
    def service(self) -> str:
        """NAME or NAMESPACE/NAME, in lower case."""
        return qualified(self.name, self.namespace).lower()


class _Source(_Json, frozen=True):
    audit: bool = False


class Intentions(Entry, frozen=True):
    """A `service-intentions` entry."""

    sources: list[_Source] | None = None
    jwt: dict[str, object] | None = msgspec.field(name="JWT", default=None)

    @property
    def is_enforced(self) -> bool:
        """Whether it has more than intentions in audit mode."""
        return bool(self.jwt) or not all(source.audit for source in self.sources or ())


class _Port(_Json, frozen=True):
    name: str
    port: int


class _Address(_Json, frozen=True):
    address: str = ""


class _Weights(_Json, frozen=True):
    passing: int = 1
    warning: int = 1


class _Connect(_Json, frozen=True):
    native: bool = False


class _Service(_Json, frozen=True):
    id: str = msgspec.field(name="ID", default="")
    kind: str = ""
    meta: dict[str, str] | None = None
    address: str = ""
    tagged_addresses: dict[str, _Address] | None = None
    port: int = 0
    ports: list[_Port] | None = None
    weights: _Weights | None = None
    connect: _Connect | None = None


class _Node(_Json, frozen=True):
    node: str = ""
    address: str = ""
    tagged_addresses: dict[str, str] | None = None


class _Check(_Json, frozen=True):
    status: str


class Instance(_Json, frozen=True):
    """A row of `/v1/health/service/`."""

    node: _Node
    service: _Service
    checks: list[_Check] | None = None

    @property
    def is_in_mesh(self) -> bool:
        """Whether the instance itself is a proxy, a gateway, or a native member of the mesh."""
        return bool(self.service.kind or (self.service.connect and self.service.connect.native))


class Backends:
    """The table for a service's instances, with the `policies` that `find_restricting_policies` returns.

    Raises ValueError if the entry's ports are invalid.
    """

    def __init__(self, entry: Entry, policies: Policies) -> None:
        self.entry = entry
        self.policies = policies
        self.table = Table()
        self._ports = parse_ports((entry.meta or {})[PORTS_KEY])
        self.counts = dict.fromkeys(self._ports, 0)
        """The number of backends at each dialed port."""
        self.unusable = Counter[str]()
        """NODE/ID of the healthy instances that lack a port or an IP address."""
        self.refusals = Counter[str]()
        """Why connections have to be refused, with the number of instances that are the reason."""

    def update(self, added: Sequence[Instance], removed: Sequence[Instance]) -> None:
        """Apply changes; a changed instance is in both lists."""
        _recount(self.refusals, self._list_refusals(added), self._list_refusals(removed))
        for dialed, name in self._ports.items():
            (new, new_unusable), (old, old_unusable) = select_backends(added, name), select_backends(removed, name)
            self.table.update(dialed, new, old)
            self.counts[dialed] += len(new) - len(old)
            _recount(self.unusable, new_unusable, old_unusable)

    def _list_refusals(self, instances: Sequence[Instance]) -> list[str]:
        refusals = ["it is in the mesh" for instance in instances if instance.is_in_mesh]
        name, namespace = self.entry.name, stored(self.entry.namespace)
        for policy in self.policies:
            reason = f"it has the workload policy {policy.name!r}, which only the mesh enforces"
            workloads = (Workload(name, namespace, instance.service.meta or {}) for instance in instances)
            refusals += [reason for workload in workloads if selects(policy, workload)]
        return refusals


def _recount(counter: Counter[str], added: list[str], removed: list[str]) -> None:
    counter.update(added)
    for name in removed:
        counter[name] -= 1
        if not counter[name]:
            del counter[name]


def find_restricting_policies(policies: Policies, entry: Entry) -> Policies:
    """Return the workload policies that restrict the calls to those of a service's instances that they select."""
    candidates = (policy for policy in policies if may_select(policy, entry.name, stored(entry.namespace)))
    return [policy for policy in candidates if _is_specific(policy) and _needs_proxy(policy)]


def _is_specific(policy: WorkloadPolicyConfigEntry) -> bool:
    """Return whether a policy selects by name or label. Others apply only in the mesh, like intentions for `*`."""
    selector = policy.selector
    names_hosts = any(not host.endswith("/*") for host in selector.hosts or ())
    return bool(selector.services or selector.labels or selector.expressions or names_hosts)


def _needs_proxy(policy: WorkloadPolicyConfigEntry) -> bool:
    """Return whether incoming calls would evade a part of a policy if no proxy enforced it."""
    others = (item for item in find_policy_losses(policy) if item.path in _OTHER_GUARDS)
    return restricts_calls([policy]) or any(item.loss is RESTRICTION for item in others)


def parse_ports(text: str) -> dict[int, str]:
    """Parse "80, 9090=metrics": the name of the port for each dialed number, "" for the default. Raises ValueError."""
    ports: dict[int, str] = {}
    for item in text.lower().split(","):
        match = _PORT.fullmatch(item)
        if not match or not 0 < int(match[1]) < 65536:
            raise ValueError(f"Meta.{PORTS_KEY}: {item.strip()!r} is not PORT or PORT=NAME, from 1 to 65535")
        if int(match[1]) in ports:
            raise ValueError(f"Meta.{PORTS_KEY}: {match[1]} appears twice")
        ports[int(match[1])] = match[2] or ""
    if len(ports) > MAX_PORTS:
        raise ValueError(f"Meta.{PORTS_KEY} has {len(ports)} ports, but may have at most {MAX_PORTS}")
    return ports


def select_backends(instances: Sequence[Instance], port_name: str) -> tuple[list[Backend], list[str]]:
    """Return the healthy instances at a port, and NODE/ID of those that lack this port or an IP address."""
    backends, unusable = [], []
    for instance in instances:
        if (weight := _find_weight(instance)) <= 0:
            continue
        service = instance.service
        port = service.port
        if port_name:
            port = next((named.port for named in service.ports or () if named.name.lower() == port_name), 0)
        ipv4, ipv6 = _find_addresses(instance) if 0 < port < 65536 else (b"", b"")
        if ipv4 or ipv6:
            backends.append(Backend(ipv4, ipv6, port, weight))
        else:
            unusable.append(f"{instance.node.node}/{service.id}")
    return backends, unusable


def _find_weight(instance: Instance) -> int:
    statuses = [check.status for check in instance.checks or ()]
    weights = instance.service.weights or _Weights()
    return 0 if CRITICAL in statuses else weights.warning if WARNING in statuses else max(weights.passing, 1)


def _find_addresses(instance: Instance) -> tuple[bytes, bytes]:
    """Return the addresses of an instance, or of its node if it has none; tagged ones take precedence, as in DNS."""
    own = instance.service.address
    tagged = {name: item.address for name, item in (instance.service.tagged_addresses or {}).items()}
    if not own:
        tagged = (instance.node.tagged_addresses or {}) | tagged
    return _pack_addresses(own or instance.node.address, tagged.get("lan_ipv4", ""), tagged.get("lan_ipv6", ""))


@functools.lru_cache(1 << 16)
def _pack_addresses(*texts: str) -> tuple[bytes, bytes]:
    """Return the last IPv4 and the last IPv6 address among texts."""
    ipv4 = ipv6 = b""
    for text in filter(None, texts):
        try:
            address = ipaddress.ip_address(text)
        except ValueError:
            continue
        if address.is_unspecified or "%" in text:  # The one would lead to the caller's host, the other lose its zone.
            continue
        if address.version == 4 or address.packed.startswith(MAPPED_PREFIX):
            ipv4 = MAPPED_PREFIX + address.packed[-4:]
        else:
            ipv6 = address.packed
    return ipv4, ipv6
