"""While a Kubernetes namespace is being moved, its old and new names both work, for both identities of each caller."""

from typing import Any

from kubernetes_controller.documents.moves import Moves, find_unmoved, plan_copies
from kubernetes_controller.namespaces import NamespaceMap
from mesh.entries.plan import key_of
from model.kinds import EntryKind
from model.names import EntryKey
from model.namespaces import qualified, resolve
from model.structs.config_entries import ServiceConfigEntry, ServiceIntentionsConfigEntry
from model.structs.intentions import SourceIntention
from tests.kubernetes_controller.documents.simulated_cluster import SimulatedCluster


def intentions(entries: Any) -> dict[str, dict[str, str]]:
    return {
        qualified(key.name, key.namespace): {
            qualified(source.name, resolve(source.namespace, key.namespace)): source.action for source in entry.sources
        }
        for key, entry in entries.items()
        if key.kind == EntryKind.SERVICE_INTENTIONS
    }


async def test_documents_hold_for_both_names_until_the_move_is_finished() -> None:
    cluster = SimulatedCluster(default_allow=False)
    for path in ("prod/web", "prod/shop", "team/api"):
        cluster.add_service(path)
        cluster.add_pod(path)
    cluster.add_service("prod/api")  # It has no Pods, and gives no claim to the rights of `team`.
    for path, callers in (("prod/web", ("shop", "host")), ("team/api", ("shop", "api"))):
        sources = [{"name": name, "action": "allow"} for name in callers]
        cluster.apply("ServiceIntentions", path, {"destination": {"name": path.split("/")[1]}, "sources": sources})
    cluster.apply(
        "VirtualService", "prod/web", "{hosts: [web], http: [{timeout: 1s, route: [destination: {host: web}]}]}"
    )
    await cluster.sync()

    def placed(namespace: str) -> set[str]:
        return {key.kind for key in cluster.servers.entries if key.namespace == namespace and key.name != "api"}

    kinds = placed("")
    assert EntryKind.SERVICE_ROUTER in kinds
    web = dict.fromkeys(("shop", "prod/shop", "host", "prod/host"), "allow")
    api = dict.fromkeys(("shop", "prod/shop", "api"), "allow")
    for step in ("prepare", "switch", "finish"):
        cluster.servers.has_namespaces = True
        cluster.servers.namespaces |= {"prod"}
        cluster.namespaces.set_step("prod", step)
        await cluster.sync()
        assert (placed(""), placed("prod")) == (set() if step == "finish" else kinds, kinds)
        actual = intentions(cluster.servers.entries)
        assert (actual["prod/web"], actual["api"], actual.get("web")) == (web, api, None if step == "finish" else web)


def test_manual_intentions_are_copied_for_the_new_names_and_follow_their_originals() -> None:
    namespaces = NamespaceMap(steps={"prod": "prepare"})
    moves = Moves(namespaces, lambda name: {"web": "prod", "shop": "prod", "api": "team"}.get(name, ""))
    entries: dict[EntryKey, Any] = {}

    def write(name: str, **actions: str) -> None:
        sources = [SourceIntention(name=caller, action=action) for caller, action in actions.items()]
        entry = ServiceIntentionsConfigEntry(kind=EntryKind.SERVICE_INTENTIONS, name=name, sources=sources)
        entries[key_of(entry)] = entry

    def copy() -> dict[str, dict[str, str]]:
        entries.update({key_of(entry): entry for entry in plan_copies(entries, moves)})
        assert not list(plan_copies(entries, moves))
        return intentions(entries)

    write("db", shop="allow", api="allow")
    write("web", host="allow", **{"*": "deny"})
    web = {"host": "allow", "*": "deny", "prod/*": "deny"}
    assert copy() == {"db": {"shop": "allow", "prod/shop": "allow", "api": "allow"}, "web": web, "prod/web": web}
    write("web", shop="deny")
    assert copy()["prod/web"] == {"shop": "deny", "prod/shop": "deny"}
    defaults = EntryKey(EntryKind.SERVICE_DEFAULTS, "web")
    entries[defaults] = ServiceConfigEntry(name="web")
    assert list(find_unmoved(entries, moves)) == [("prod", defaults)]
    namespaces.set_step("prod", "finish")
    del entries[EntryKey(EntryKind.SERVICE_INTENTIONS, "web")]
    assert copy()["prod/web"] == {"shop": "deny", "prod/shop": "deny"}
