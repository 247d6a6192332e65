"""An expression is rejected with FilterError, or its tree is read again from its own text and its negation is exact.

The reference implementation is in Go.
"""

from model.filter import FilterError, compile_filter, grammar
from model.structs.catalog import CheckServiceNode, HealthCheck, Node, NodeService

SEEDS = [
    b'Service.Port == 8080 and not (Node.Node != "web-1" or Service.Meta["a b"] is empty)',
    b'"v1" in Service.Tags or `x` not in Node.Meta and Checks.Status contains pass',
    b'Node.Address matches "^10\\\\.[0-9]+" and Service.Service not matches `(?i)D\\pL`',
    b'Service.EnableTagOverride == true and Service.Weights.Passing != "0x1_0" and Checks is not empty',
    b'Service.Proxy.Config.x == -1.5 or Node.Meta.env == "\\u00e9\\xff\\101\\n"',
]
ROWS = [
    CheckServiceNode(),
    CheckServiceNode(
        node=Node(node="web-1", address="10.0.0.1", meta={"env": "prod"}),
        service=NodeService(service="web", port=8080, tags=["v1"], meta={"a b": ""}),
        checks=[HealthCheck(status="passing")],
    ),
]
SIGNS = {
    grammar.EQUAL: "==",
    grammar.NOT_EQUAL: "!=",
    grammar.IN: "contains",
    grammar.NOT_IN: "not contains",
    grammar.MATCHES: "matches",
    grammar.NOT_MATCHES: "not matches",
    grammar.IS_EMPTY: "is empty",
    grammar.IS_NOT_EMPTY: "is not empty",
}


def quote(text: str) -> str:
    return '"' + "".join(f"\\x{byte:02x}" for byte in text.encode("utf-8", "surrogateescape")) + '"'


def write(tree: grammar.Tree) -> str:
    if isinstance(tree, grammar.Comparison):
        first, *keys = tree.selector
        value = "" if tree.operator in (grammar.IS_EMPTY, grammar.IS_NOT_EMPTY) else quote(tree.value)
        return f"{first}{''.join(f'[{quote(key)}]' for key in keys)} {SIGNS[tree.operator]} {value}"
    if isinstance(tree, grammar.Not):
        return f"not ({write(tree.operand)})"
    return (" and " if isinstance(tree, grammar.And) else " or ").join(f"({write(part)})" for part in tree.operands)


def check(data: bytes) -> bool:
    text = data.decode("utf-8", "surrogateescape")
    try:
        matches = compile_filter(text, CheckServiceNode)
        results = [matches(row) for row in ROWS]
    except FilterError:
        return False
    tree = grammar.parse(text)
    written = write(tree)
    if len(written) < grammar.MAX_LENGTH - 10 and written.count("(") < grammar.MAX_DEPTH // 2:
        assert repr(grammar.parse(written)) == repr(tree)  # As tuples, And equals Or.
        negation = compile_filter(f"not ({written})", CheckServiceNode)
        assert [not negation(row) for row in ROWS] == results
    return True
