"""A custom bootstrap configuration (`envoy_bootstrap_json_tpl`): a Go template.

Only the parts of the language that such configurations use are supported: fields, conditions and loops over lists.
Everything else between double braces is an error that names it.
"""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

SETTING = "envoy_bootstrap_json_tpl"
MAX_DEPTH = 20
"""Maximum depth of nested conditions and loops."""

_ACTION = re.compile(r"\{\{(?P<left>-(?=\s))?(?P<code>.*?)(?P<right>(?<=\s)-)?\}\}", re.DOTALL)
_TOKEN = re.compile(r'\s*(?:(?P<text>"(?:[^"\\]|\\.)*"|`[^`]*`)|(?P<word>[$.]?[\w$.]+|\.)|(?P<sign>[(),]|:=))')


class TemplateError(ValueError):
    """An invalid template; the message is the reason."""


Scope = Mapping[str, Any]
"""Variables by name; "" is the value of the dot, "$" the fields of the whole template."""


class _Block(NamedTuple):
    """A condition or loop: `branches` are tried in order, and the last may have no condition."""

    loop: bool
    branches: list[tuple[list[str], "list[_Node]"]]


_Node = str | list[str] | _Block
"""Text, the words of an expression whose value is written, or a block."""


def render(template: str, fields: Mapping[str, Any]) -> str:
    """Render a template with its fields. Raises TemplateError."""
    pieces = _split_template(template)
    nodes, end = _parse_nodes(pieces, 0)
    if end:
        raise TemplateError(f"{end[0]} without if or range")
    return "".join(_render_nodes(nodes, {"": fields, "$": fields}))


def _split_template(template: str) -> Iterator[str | list[str]]:
    """Yield literal text, and the tokens of each action."""
    position, trim = 0, False
    for match in _ACTION.finditer(template):
        text = template[position : match.start()]
        text = text.lstrip() if trim else text
        yield text.rstrip() if match["left"] else text
        if not match["code"].strip().startswith("/*"):
            yield _tokenize(match["code"])
        position, trim = match.end(), bool(match["right"])
    yield template[position:].lstrip() if trim else template[position:]


def _tokenize(code: str) -> list[str]:
    tokens, position = [], 0
    while code[position:].strip():
        match = _TOKEN.match(code, position)
        if match is None:
            raise TemplateError(f"{code.strip()[:100]!r} is not supported")
        tokens.append(match[0].strip())
        position = match.end()
    if not tokens:
        raise TemplateError("missing value for command")
    return tokens


def _parse_nodes(pieces: Iterator[str | list[str]], depth: int) -> tuple[list[_Node], list[str]]:
    """Parse up to the next `else` or `end` of an outer block; returns the nodes and its tokens, none at the end."""
    if depth > MAX_DEPTH:
        raise TemplateError("blocks are nested too deeply")
    nodes: list[_Node] = []
    for item in pieces:
        if isinstance(item, str):
            nodes.append(item)
        elif item[0] in ("else", "end"):
            return nodes, item
        elif item[0] in ("if", "range"):
            branches, condition = [], item[1:]
            while True:
                inner, end = _parse_nodes(pieces, depth + 1)
                branches.append((condition, inner))
                if not end:
                    raise TemplateError(f"{item[0]} without end")
                if end[0] == "end":
                    break
                condition = end[2:] if end[1:2] == ["if"] else []
            nodes.append(_Block(item[0] == "range", branches))
        else:
            nodes.append(item)
    return nodes, []


def _render_nodes(nodes: Sequence[_Node], scope: Scope) -> Iterator[str]:
    for node in nodes:
        if isinstance(node, str):
            yield node
        elif isinstance(node, list):
            yield _format_value(_evaluate(node, scope))
        elif node.loop:
            yield from _render_loop(node, scope)
        else:
            for condition, inner in node.branches:
                if not condition or _evaluate(condition, scope):
                    yield from _render_nodes(inner, scope)
                    break


def _render_loop(block: _Block, scope: Scope) -> Iterator[str]:
    (words, inner), *others = block.branches
    names: list[str] = []
    if ":=" in words:
        at = words.index(":=")
        names, words = [word for word in words[:at] if word != ","], words[at + 1 :]
    rows = _evaluate(words, scope)
    if not isinstance(rows, list | tuple):
        raise TemplateError(f"range can't iterate over {' '.join(words)}")
    for number, row in enumerate(rows):
        variables = dict(zip(names, (number, row) if len(names) > 1 else (row,), strict=False))
        yield from _render_nodes(inner, {**scope, "": row, **variables})
    if not rows:
        for _, alternative in others:
            yield from _render_nodes(alternative, scope)


def _format_value(value: Any) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, str | int):
        return str(value)
    raise TemplateError("only strings and numbers can be written; use range for lists")


_FUNCTIONS: dict[str, Callable[..., Any]] = {
    "not": lambda one: not one,
    "and": lambda *all_: next((one for one in all_ if not one), all_[-1]),
    "or": lambda *all_: next((one for one in all_ if one), all_[-1]),
    "eq": lambda one, *others: one in others,
    "ne": lambda one, other: one != other,
    "len": len,
}


def _evaluate(words: Sequence[str], scope: Scope) -> Any:
    """Evaluate an expression: a term, or a function with its arguments."""
    tokens = list(words)
    value = _evaluate_call(tokens, scope)
    if tokens:
        raise TemplateError(f"unexpected {tokens[0]!r} in {' '.join(words)[:100]}")
    return value


def _evaluate_call(tokens: list[str], scope: Scope) -> Any:
    if tokens and tokens[0] in _FUNCTIONS:
        name = tokens.pop(0)
        arguments = []
        while tokens and tokens[0] != ")":
            arguments.append(_evaluate_term(tokens, scope))
        try:
            return _FUNCTIONS[name](*arguments)
        except (TypeError, IndexError):
            raise TemplateError(f"wrong arguments for {name}") from None
    return _evaluate_term(tokens, scope)


def _evaluate_term(tokens: list[str], scope: Scope) -> Any:
    word = tokens.pop(0) if tokens else ""
    if word == "(":
        value = _evaluate_call(tokens, scope)
        if not tokens or tokens.pop(0) != ")":
            raise TemplateError("unclosed left paren")
        return value
    if word[:1] in ('"', "`"):
        return word[1:-1] if word[0] == "`" else re.sub(r"\\(.)", r"\1", word[1:-1])
    if word in ("true", "false"):
        return word == "true"
    if word.isdigit():
        return int(word)
    root, *path = word.split(".")
    if root not in scope or (not root and not word):
        raise TemplateError(f"function {word!r} not defined" if word else "missing value")
    value = scope[root]
    for name in filter(None, path):
        if not isinstance(value, Mapping) or name not in value:
            raise TemplateError(f"can't evaluate field {name}")
        value = value[name]
    return value
