"""Topics: each stands for one thing, and only their own module builds them."""

import ast
import inspect

from model.store import topics
from tests.support.sampling import sample_files
from tests.support.sources import called_name, find_nodes, list_sources


def test_no_two_constructors_make_the_same_topic() -> None:
    constants = [value for name, value in vars(topics).items() if name.isupper() and isinstance(value, tuple)]
    made = [
        function(*(("x", "x") if name == "row_key" else "x" for name in inspect.signature(function).parameters))
        for _, function in inspect.getmembers(topics, inspect.isfunction)
        if inspect.signature(function).return_annotation == topics.Topic and function is not topics.within
    ]
    assert constants and made
    assert len({*constants, *made}) == len(constants) + len(made)


def test_no_topic_is_written_as_a_tuple_elsewhere() -> None:
    def has_literal_topic(node: ast.AST) -> bool:
        if isinstance(node, ast.AnnAssign):
            return ast.unparse(node.annotation) == "Topic" and isinstance(node.value, ast.Tuple)
        if not isinstance(node, ast.Call):
            return False
        if called_name(node) not in ("track", "touch") and not ast.unparse(node.func).endswith("touched.add"):
            return False
        return any(isinstance(part, ast.Tuple) for argument in node.args for part in ast.walk(argument))

    files = sample_files(list_sources("agent", "server", "kv"))
    assert find_nodes(has_literal_topic, files) == []
