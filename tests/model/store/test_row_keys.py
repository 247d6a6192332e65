"""Keys of several parts: which parts ignore case, and that no table builds its own."""

import ast

from model.store.row_keys import check_key, free_ip_key, instance_key, link_key, virtual_ip_key
from model.structs.catalog import ServiceRef
from tests.support.sampling import sample_files
from tests.support.sources import called_name, find_nodes, list_sources


def test_only_names_of_nodes_and_services_ignore_case() -> None:
    assert instance_key("N1", "web") == instance_key("n1", "web") != instance_key("n1", "Web")
    assert check_key("N1", "alive") == check_key("n1", "alive") != check_key("n1", "Alive")
    assert virtual_ip_key("east", "Web") == virtual_ip_key("east", "web") != virtual_ip_key("East", "web")
    assert link_key(ServiceRef("edge"), ServiceRef("Web"), 0) != link_key(ServiceRef("edge"), ServiceRef("web"), 0)


def test_own_addresses_sort_before_those_of_peers_and_released_ones_before_the_counter() -> None:
    assert virtual_ip_key("", "z") < virtual_ip_key("a", "a")
    assert free_ip_key(False, b"\xff") < free_ip_key(True, None)


def test_no_key_of_several_parts_is_written_as_a_tuple() -> None:
    def has_literal_key(node: ast.AST) -> bool:
        if not isinstance(node, ast.Call):
            return False
        if called_name(node) not in ("Table", "AclTable", "add_index", "get", "find", "first", "delete", "iter_range"):
            return False
        parts = (part for argument in node.args for part in ast.walk(argument))
        return any(isinstance(part, ast.Tuple) and len(part.elts) > 1 for part in parts)

    files = sample_files(list_sources("server/state", "server/endpoints", "server/leader", "kv"))
    assert find_nodes(has_literal_key, files) == []
