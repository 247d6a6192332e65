"""How other parts of the state follow the catalog, which imports none of them."""

from collections.abc import Callable

from kv.sessions import Sessions
from model.namespaces import Stored
from model.structs.catalog import NodeService, ServiceRef
from model.structs.free_form import has_same_booleans


class CatalogHooks:
    """What other parts of the state do when the catalog changes; shared by its namespaces."""

    def __init__(self) -> None:
        self.sessions: Sessions | None = None
        self.require_namespace: Callable[[Stored], None] = lambda namespace: None
        """Raises RpcError unless a namespace may be written."""
        self.on_node_deleted: list[Callable[[int, str], None]] = []
        self.on_service_change: list[Callable[[int, ServiceRef], None]] = []
        """Called with the index when a plain service appears, vanishes, or changes how it takes part in the mesh."""
        self.on_instance_change: Callable[[int, NodeService | None, NodeService | None], None] = lambda *_: None
        """Called with the index, and the old and the new version of an instance, just before its table changes."""
        self.is_unchanged: Callable[[NodeService, NodeService], bool] = has_same_booleans
        """Decides about an instance and an equal one that is written in its place."""
        self.on_server_change: list[Callable[[int], None]] = []
        """Called with the index when an instance of the servers' own service changes."""
        self.service_transforms: list[Callable[[int, NodeService], NodeService]] = []
        """Functions that return an instance as it is to be stored."""
        self.needs_virtual_ip: list[Callable[[ServiceRef], bool]] = []
        """Functions that return whether a service keeps its virtual address without instances in the mesh."""
