"""A restore does not make a namespace of Kubernetes look deleted."""

from mesh.services.labels import KUBERNETES_NAMESPACE
from model.structs.namespace import Namespace
from server.endpoints.operator.restored_namespaces import add_missing, keep_ids, list_mirrored
from server.fsm import Fsm


def create_store(identifier, **sources):
    store = Fsm().store
    for name, source in sources.items():
        store.namespaces.rows.put(Namespace(name, id=identifier, meta={KUBERNETES_NAMESPACE: source} if source else {}))
    return store


def test_only_namespaces_that_mirror_the_same_one_keep_their_current_ids():
    archived = create_store("old", shop="shop", own="", other="a")
    current = create_store("new", shop="shop", own="", other="b", later="later")
    assert keep_ids(archived, list_mirrored(current))
    assert {row.name: row.id for row in archived.namespaces.rows.rows()} == {
        "shop": "new",
        "own": "old",
        "other": "old",
    }
    assert not keep_ids(archived, list_mirrored(current))


def test_a_namespace_that_is_newer_than_the_archive_stays():
    archived, current = create_store("old", default=""), list_mirrored(create_store("new", later="later", own=""))
    assert add_missing(archived, current, 7, lambda: "8f246b77-f3e1-ff88-5b48-8ec93abf3e05")
    assert {row.name: row.id for row in archived.namespaces.rows.rows()} == {"default": "old", "later": "new"}
    assert [(row.namespace, row.name) for row in archived.acl.policies] == [("later", "namespace-management")]
    assert not add_missing(archived, current, 7, str)


def test_an_archive_without_namespaces_gets_none():
    assert not add_missing(create_store("old"), list_mirrored(create_store("new", later="later")), 7, str)
