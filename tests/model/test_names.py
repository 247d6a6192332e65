"""Names as values, and the rule that the state folds case only through them."""

import ast

from model.names import AclName, EntryKey, NodeName, ServiceName
from tests.support.sampling import sample_files
from tests.support.sources import find_nodes, list_sources


def test_names_of_services_nodes_and_acl_rows_ignore_case() -> None:
    assert {ServiceName("Web"), ServiceName("WEB")} == {ServiceName("web")}
    assert NodeName("Node-Ä") == NodeName("node-ä")
    assert AclName("Admins") == AclName("admins")


def test_folding_is_by_lower_case_as_in_earlier_releases() -> None:
    assert ServiceName("Straße") != ServiceName("STRASSE")


def test_keys_of_entries_are_case_sensitive_and_sort_by_kind_first() -> None:
    keys = [EntryKey("service-router", "a"), EntryKey("service-defaults", "web"), EntryKey("service-defaults", "Web")]
    assert sorted(set(keys)) == keys[::-1]


def test_servers_fold_names_of_nodes_and_services_only_by_their_types() -> None:
    def folds_a_name(node: ast.AST) -> bool:
        if not isinstance(node, ast.Attribute) or node.attr != "lower":
            return False
        return ast.unparse(node.value).rpartition(".")[2] in ("node", "service", "service_name", "auth_method")

    files = sample_files(list_sources("server", "kv"))
    assert find_nodes(folds_a_name, files) == []
