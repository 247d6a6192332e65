"""A restore does not make a namespace of Kubernetes look deleted."""

from mesh.services.labels import KUBERNETES_NAMESPACE
from model.structs.namespace import Namespace
from server.endpoints.operator.restored_namespaces import keep_ids, list_mirrored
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
