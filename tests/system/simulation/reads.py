"""The reads that clients make: for each, the relevant part of its response, and its value in the model."""

import base64
import json
import operator
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from model.feature_gates import LOCALIZED_DNS
from tests.system.simulation.interfaces import Request, Response
from tests.system.simulation.model import State
from tests.system.simulation.scope import Scope


class Read(NamedTuple):
    """A request; `parse` takes the JSON of its response (None for 404), and `agrees(expected, parsed)` compares."""

    request: Request
    parse: Callable[[Any], Any]
    expect: Callable[[State], Any]
    blocks: bool = True
    is_cacheable: bool = False
    agrees: Callable[[Any, Any], bool] = operator.eq
    scope: Scope = Scope()

    def within(self, scope: Scope) -> "Read":
        """Return the read for a namespace."""
        if not scope.namespace:
            return self

        def expect(state: State) -> Any:
            # The deletion of a namespace is not recorded in its history, which may be anything meanwhile.
            return (
                None
                if self is HISTORY and state.is_marked(scope.namespace)
                else self.expect(state.within(scope.namespace))
            )

        return self._replace(
            request=scope.apply(self.request), expect=expect, scope=Scope() if self.request.method == "DNS" else scope
        )

    def view(self, response: Response) -> Any:
        """Return the relevant part of a response."""
        if self.request.method == "DNS":
            return response.body.decode().split()
        return self.parse(json.loads(response.body) if response.status != 404 else None)


def _get(target: str, parse: Callable[[Any], Any], expect: Callable[[State], Any], **options: Any) -> Read:
    return Read(Request("GET", target), parse, expect, **options)


def _text(value: str | None) -> str:
    return base64.b64decode(value or "").decode()


def _parse_keys(rows: Any) -> dict[str, tuple[Any, ...]]:
    return {
        row["Key"]: (
            *(_text(row["Value"]), row["Flags"], row.get("Session", ""), row["LockIndex"]),
            *("ExpirationTime" in row and row["ExpirationTime"] is not None, row["CreateIndex"], row["ModifyIndex"]),
        )
        for row in rows or ()
    }


def _expect_keys(state: State, is_wanted: Callable[[str], bool]) -> dict[str, tuple[Any, ...]]:
    return {name: key._replace(expires=bool(key.expires)) for name, key in state.keys.items() if is_wanted(name)}


def key(name: str) -> Read:
    """Read a key."""
    return _get(f"/v1/kv/{name}", _parse_keys, lambda state: _expect_keys(state, name.__eq__))


def tree(prefix: str) -> Read:
    """Read the keys with a prefix."""
    return _get(
        f"/v1/kv/{prefix}?recurse", _parse_keys, lambda state: _expect_keys(state, lambda name: name.startswith(prefix))
    )


def keys_at(past: State, index: int) -> Read:
    """Read the keys as they were at an index."""
    target = f"/v1/kv-history/?recurse&at={index}"
    return _get(target, _parse_keys, lambda state: _expect_keys(past, bool), blocks=False)


def _has_changes(expected: Any, parsed: Any) -> bool:
    oldest, changes = parsed
    return expected is None or bool(
        sorted(change for change in expected if change[0] > oldest) == [row for row in changes if row[0] > oldest]
    )


HISTORY = _get(
    "/v1/kv-history/?recurse",
    lambda body: (
        body["OldestIndex"],
        sorted((row["Index"], row["Key"], row["Operation"], _text(row["Value"])) for row in body["Changes"]),
    ),
    lambda state: state.history,
    agrees=_has_changes,
)
KEYS = (
    *(key("a"), key("b"), key("dir/x"), tree(""), tree("dir/"), tree("dir/y")),
    _get(
        "/v1/kv/dir/?keys&separator=/",
        lambda names: set(names or ()),
        lambda state: {"dir/y/" if name == "dir/y/z" else name for name in state.keys if name.startswith("dir/")},
    ),
    Read(
        Request("PUT", "/v1/txn", json.dumps([{"KV": {"Verb": "get-tree", "Key": name}} for name in "ab"]).encode()),
        lambda body: _parse_keys(row["KV"] for row in body["Results"] or ()),
        lambda state: _expect_keys(state, ("a", "b").__contains__),
        blocks=False,
    ),
)
SESSIONS = (
    _get("/v1/session/list", lambda rows: {row["ID"] for row in rows}, lambda state: set(state.sessions)),
    _get(
        "/v1/session/node/n1",
        lambda rows: {row["ID"] for row in rows},
        lambda state: {name for name, session in state.sessions.items() if session.node == "n1"},
    ),
)


def _parse_addresses(rows: Any) -> list[str]:
    return sorted(row["Service"]["Address"] for row in rows)


def _checks(target: str, is_wanted: Callable[[str, str], bool]) -> Read:
    return _get(
        target,
        lambda rows: {(row["Node"], row["CheckID"]): (row["Status"], row["ServiceID"], row["Output"]) for row in rows},
        lambda state: {
            name: row.content for name, row in state.visible_checks.items() if is_wanted(name[0], row.content.status)
        },
    )


def _name(name: str, expect: Callable[[State], Any]) -> Read:
    return Read(Request("DNS", name), list, expect, blocks=False)


HEALTH = _get(
    "/v1/health/service/web",
    lambda rows: {
        (row["Node"]["Node"], row["Service"]["ID"]): (
            *(row["Node"]["Address"], row["Service"]["Address"], row["Service"]["ModifyIndex"]),
            {check["CheckID"]: check["Status"] for check in row["Checks"]},
        )
        for row in rows
    },
    lambda state: {
        name: (state.nodes[name[0]].content, row.content.address, row.modified, state.checks_of(*name))
        for name, row in state.instances.items()
        if row.content.name == "web"
    },
    is_cacheable=True,
)
OF_NODES = (
    _get(
        "/v1/catalog/nodes",
        lambda rows: {row["Node"]: row["Address"] for row in rows},
        lambda state: {name: row.content for name, row in state.nodes.items()},
    ),
    _name("n1.node.consul", lambda state: [state.nodes["n1"].content] if "n1" in state.nodes else []),
)
"""The reads of the catalog that are the same in every namespace."""
DISCOVERY = (
    HEALTH,
    _get(
        "/v1/health/service/web?passing",
        _parse_addresses,
        lambda state: state.addresses("web", ("critical", "warning")),
        is_cacheable=True,
    ),
    _get(
        "/v1/catalog/service/db",
        lambda rows: sorted(row["ServiceAddress"] for row in rows),
        lambda state: state.addresses("db", ()),
        is_cacheable=True,
    ),
    _get(
        "/v1/catalog/services",
        set,
        lambda state: {row.content.name for row in state.instances.values()},
        is_cacheable=True,
    ),
    OF_NODES[0],
    _get(
        "/v1/catalog/node-services/n1",
        lambda body: {row["ID"] for row in (body or {}).get("Services") or ()},
        lambda state: {name for node, name in state.instances if node == "n1"},
    ),
    _checks("/v1/health/node/n1", lambda node, status: node == "n1"),
    _checks("/v1/health/state/critical", lambda node, status: status == "critical"),
)
NAMES = (
    _name("web.service.consul", lambda state: state.addresses("web")),
    OF_NODES[1],
    _name("q.query.consul", lambda state: state.execute("q") or []),
)
QUERIES = (
    _get(
        "/v1/query",
        lambda rows: {row["ID"]: (row["Name"], row["Service"]["Service"], row["Session"]) for row in rows},
        lambda state: state.queries,
    ),
    _get(
        "/v1/query/q/execute",
        lambda body: body and _parse_addresses(body["Nodes"]),
        lambda state: state.execute("q"),
        blocks=False,
        is_cacheable=True,
    ),
)


def _everywhere(target: str, parse: Callable[[Any], Any], list_rows: Callable[[State], Iterable[Any]]) -> Read:
    """Return a list across all namespaces; `parse` takes one row."""
    scope = Scope("*")
    return Read(
        scope.apply(Request("GET", target)),
        lambda rows: {(row.get("Namespace", "default"), parse(row)) for row in rows or ()},
        lambda state: {(name or "default", row) for name, part in state.parts.items() for row in list_rows(part)},
        scope=scope,
    )


ALL_KEYS = _everywhere(
    "/v1/kv/dir/?recurse",
    operator.itemgetter("Key", "ModifyIndex"),
    lambda part: ((name, key.modified) for name, key in part.keys.items() if name.startswith("dir/")),
)
ALL_SESSIONS = _everywhere("/v1/session/list", operator.itemgetter("ID"), lambda part: part.sessions)
ALL_CHECKS = _everywhere(
    "/v1/health/state/any",
    operator.itemgetter("Node", "CheckID", "ModifyIndex"),
    lambda part: ((*name, row.modified) for name, row in part.checks.items()),
)


def _parse_definition(row: Any) -> Any:
    return (row["Description"], "DeletedAt" in row), row["ModifyIndex"]


NAMESPACES = (
    _get(
        "/v1/namespaces",
        lambda rows: {row["Name"]: _parse_definition(row) for row in rows if row.get("ModifyIndex")},
        lambda state: state.definitions,
    ),
    _get("/v1/namespace/shop", lambda row: row and _parse_definition(row), lambda state: state.definitions.get("shop")),
)


def _setting(name: str, target: str, parse: Callable[[Any], Any], default: Any = None, **options: Any) -> Read:
    return _get(target, parse, lambda state: state.settings.get(name, default), **options)


SETTINGS = (
    _setting(
        "entry",
        "/v1/config/service-defaults",
        lambda rows: (rows[0]["MaxInboundConnections"], rows[0]["ModifyIndex"]) if rows else None,
    ),
    _setting(
        "autopilot",
        "/v1/operator/autopilot/configuration",
        lambda body: (body["MaxTrailingLogs"] - 250, body["ModifyIndex"]),
        blocks=False,
    ),
    _setting(
        "retention",
        "/v1/operator/retention",
        lambda body: (
            (int(body["DeadNodeTimeout"].partition("h")[0]), body["ModifyIndex"]) if body["ModifyIndex"] else None
        ),
        blocks=False,
    ),
    _setting(
        "gate",
        f"/v1/operator/feature/{LOCALIZED_DNS}",
        lambda body: (body["DesiredEnabled"], body["PolicyIndex"]) if body.get("PolicyIndex") else None,
    ),
)
