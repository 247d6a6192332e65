"""A cluster of which only configuration entries are known: those of a directory, before they are applied."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from mesh.chains import Overrides, compile_chain
from mesh.explain.facts import CallPath, InstanceQuery, ProxyReport, Unknown
from mesh.intentions import for_destination, intentions_of, without_audited
from mesh.lookup import bind_lookup
from mesh.policies.selection import may_select
from mesh.sameness import expand_intentions, find_default_group
from model.errors import RpcError
from model.names import EntryKey
from model.namespaces import Stored
from model.structs.catalog import CheckServiceNode, ServiceRef
from model.structs.config_entries import ServiceIntentionsConfigEntry
from model.structs.discovery_chain import CompiledDiscoveryChain
from model.structs.intentions import Intention
from model.structs.workload_policy import WorkloadPolicyConfigEntry

_NOT_QUERIED = Unknown("unasked")


class EntriesOnly:
    """Looks up entries by kind and name. Instances and proxies are unknown."""

    has_namespaces = True

    def __init__(self, entries: Mapping[EntryKey, Any], datacenter: str = "dc1") -> None:
        self.entries = entries
        self.datacenter = datacenter
        self.lookup = bind_lookup(entries.get)

    def entry(self, kind: str, name: str, namespace: Stored = "") -> Any | Unknown:
        return self.lookup(kind, name, namespace)

    def list_entries(self, kind: str) -> Sequence[Any] | Unknown:
        return [entry for key, entry in self.entries.items() if key[0] == kind]

    def chain(self, service: ServiceRef, path: CallPath) -> CompiledDiscoveryChain | Unknown:
        try:
            datacenter = path.datacenter or self.datacenter
            overrides, group = Overrides(protocol=path.protocol), find_default_group(self.entries.values())
            return compile_chain(service, self.lookup, datacenter, "", overrides, path.port, group)
        except RpcError as error:
            return Unknown("broken", error.text)

    def intentions(self, service: ServiceRef) -> Sequence[Intention] | Unknown:
        entries: Iterable[Any] = self.entries.values()
        written = [without_audited(entry) for entry in entries if isinstance(entry, ServiceIntentionsConfigEntry)]
        return for_destination(intentions_of(expand_intentions(entry, self.lookup) for entry in written), service)

    def policies(self, service: ServiceRef) -> Sequence[WorkloadPolicyConfigEntry] | Unknown:
        written = (entry for entry in self.entries.values() if isinstance(entry, WorkloadPolicyConfigEntry))
        return [entry for entry in written if may_select(entry, service.name, service.namespace)]

    def default_allow(self, undecided: tuple[ServiceRef, ServiceRef] | None = None) -> bool | None:
        return None

    def instances(self, query: InstanceQuery) -> Sequence[CheckServiceNode] | Unknown:
        return _NOT_QUERIED

    def has_gate(self, name: str) -> bool | None:
        return None

    def lacks_namespace(self, namespace: Stored) -> bool:
        return False

    def peering(self, peer: str) -> str | Unknown | None:
        return _NOT_QUERIED

    def proxies(
        self,
        service: ServiceRef,
        nodes: Sequence[str],
        endpoints: Sequence[str] = (),
        datacenter: str = "",
        called: str = "",
    ) -> Sequence[ProxyReport] | Unknown:
        return _NOT_QUERIED
