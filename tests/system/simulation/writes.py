"""The writes that clients make: for each the request, and what it means for the model."""

import base64
import json
import math
from collections.abc import Callable
from typing import Any, NamedTuple

import msgpack

from model.feature_gates import LOCALIZED_DNS
from tests.system.simulation.datacenter import Entry
from tests.system.simulation.interfaces import Request, Response
from tests.system.simulation.machines import MANAGEMENT_TOKEN
from tests.system.simulation.model import Check, Instance, Key, PreparedQuery, Refused, Row, Session, State
from tests.system.simulation.scope import Scope

NODE_CHECK = "node"
"""The ID of the one check that clients give to a node itself."""


def _read_boolean(response: Response) -> Any:
    return response.body.strip() != b"false" if response.status == 200 else None


class Write(NamedTuple):
    """A request, its effect on a state, and how to read the effect's outcome from the response.

    The outcome is None if the response does not show it. `locks` are the keys whose lock delay may refuse the write.
    """

    request: Request
    effect: Callable[[State, Entry], Any]
    read_outcome: Callable[[Response], Any] = _read_boolean
    locks: tuple[str, ...] = ()
    has_command: bool = True
    is_shared: bool = False
    """Whether it is about nodes, which are in no namespace."""
    is_removal: bool = False
    """Whether it takes effect even if the deletion of its namespace overtakes it on the way into the log."""
    scope: Scope = Scope()

    def within(self, scope: Scope) -> "Write":
        """Return the write for a namespace. If that is unknown or being deleted, the outcome is False."""
        if self.is_shared or not scope.namespace:
            return self

        def effect(state: State, entry: Entry) -> Any:
            is_exempt = not self.has_command or (self.is_removal and entry.command)
            return self.effect(state.within(scope.namespace) if is_exempt else state.writable(scope.namespace), entry)

        return self._replace(
            request=scope.apply(self.request),
            effect=effect,
            read_outcome=lambda response: False if response.status in (400, 404) else self.read_outcome(response),
            scope=scope,
        )


class Step(NamedTuple):
    """An operation of a transaction; `key` is the one whose row it returns. For the rest, see `Write`."""

    body: dict[str, Any]
    effect: Callable[[State], bool]
    key: str = ""
    is_shared: bool = False
    is_removal: bool = False
    namespace: str = ""
    """The namespace that its body names."""


def decode(entry: Entry) -> dict[str, Any]:
    """Return the arguments of a command."""
    arguments: dict[str, Any] = msgpack.unpackb(entry.arguments, unicode_errors="surrogateescape")
    return arguments


def _request(method: str, path: str, body: Any = b"", **parameters: Any) -> Request:
    query = "&".join(f"{name}={value}" for name, value in parameters.items() if value is not None)
    return Request(
        method, f"{path}?{query}" if query else path, body if body.__class__ is bytes else json.dumps(body).encode()
    )


# Keys


def put_key(name: str, key: Key, cas: int | None = None, verb: str = "", ttl: int = 0) -> Write:
    """Write a key; `verb` may be "acquire" or "release", for the key's session."""

    def effect(state: State, entry: Entry) -> bool:
        written = key._replace(expires=math.ceil(entry.time_of_day + ttl) if ttl else 0)
        return bool(getattr(state, verb)(name, written)) if verb else state.set_key(name, written, cas)

    parameters = {"cas": cas, "flags": key.flags or None, "ttl": f"{ttl}s" if ttl else None}
    request = _request(
        "PUT", f"/v1/kv/{name}", key.value.encode(), **parameters, **({verb: key.session} if verb else {})
    )
    return Write(request, effect, locks=(name,) if verb == "acquire" else ())


def delete_key(name: str, cas: int | None = None) -> Write:
    """Delete a key."""
    return Write(_request("DELETE", f"/v1/kv/{name}", cas=cas), lambda state, _: state.delete_key(name, cas))


def delete_tree(prefix: str) -> Write:
    """Delete the keys with a prefix."""
    return Write(_request("DELETE", f"/v1/kv/{prefix}?recurse"), lambda state, _: state.delete_tree(prefix))


# Sessions


def create_session(session: Session, name: str) -> Write:
    """Create a session."""
    body = {
        "Name": name,
        "Node": session.node,
        "NodeChecks": session.checks,
        "Behavior": session.behavior,
        "LockDelay": f"{session.lock_delay}s",
        "TTL": f"{session.ttl}s" if session.ttl else "",
    }

    def effect(state: State, entry: Entry) -> Any:
        created = decode(entry)["Session"]["ID"] if entry.command else "new"
        return state.create_session(created, session) and created

    return Write(_request("PUT", "/v1/session/create", body), effect, _read_id)


def _read_id(response: Response) -> Any:
    return json.loads(response.body)["ID"] if response.status == 200 else None


def destroy_session(session: str) -> Write:
    """End a session."""
    request = _request("PUT", f"/v1/session/destroy/{session}")
    return Write(request, lambda state, _: state.end_session(session), is_removal=True)


def renew_session(session: str) -> Write:
    """Renew a session; the outcome is whether it exists."""
    return Write(
        _request("PUT", f"/v1/session/renew/{session}"),
        lambda state, _: session in state.sessions,
        lambda response: {200: True, 404: False}.get(response.status),
        has_command=False,
    )


# The catalog


def _instance_body(name: str, instance: Instance) -> dict[str, Any]:
    return {"ID": name, "Service": instance.name, "Address": instance.address}


def _check_body(node: str, name: str, check: Check) -> dict[str, Any]:
    return {
        "Node": node,
        "CheckID": name,
        "Name": name,
        "Status": check.status,
        "ServiceID": check.service,
        "Output": check.output,
    }


def register(
    node: str, address: str, instance: tuple[str, Instance] | None = None, check: tuple[str, Check] | None = None
) -> Write:
    """Register an instance, a check or both, and their node if it is missing; or else the node alone."""
    body: dict[str, Any] = {"Node": node, "Address": address, "SkipNodeUpdate": bool(instance or check)}
    if instance:
        body["Service"] = _instance_body(*instance)
    if check:
        body["Check"] = _check_body(node, *check)

    def effect(state: State, entry: Entry) -> bool:
        if node not in state.nodes or not (instance or check):
            state.put(state.nodes, node, address)
        return (not instance or state.put_instance(node, *instance)) and (not check or state.put_check(node, *check))

    return Write(
        _request("PUT", "/v1/catalog/register", body),
        effect,
        is_shared=not instance and not (check and check[1].service),
    )


def set_zone(node: str, node_id: str, address: str, zone: str) -> Write:
    """Put a server into a redundancy zone."""
    body = {"Node": node, "ID": node_id, "Address": address, "NodeMeta": {"zone": zone}}
    return Write(_request("PUT", "/v1/catalog/register", body), lambda state, _: state.put(state.nodes, node, address))


def deregister(node: str, instance: str = "", check: str = "") -> Write:
    """Deregister an instance, or a check, or else a node."""

    def effect(state: State, entry: Entry) -> bool:
        if instance:
            return state.delete_instance(node, instance)
        return state.delete_check(node, check) if check else state.delete_node(node)

    request = _request("PUT", "/v1/catalog/deregister", {"Node": node, "ServiceID": instance, "CheckID": check})
    return Write(request, effect, is_shared=not instance and check in ("", NODE_CHECK), is_removal=True)


def put_query(query: PreparedQuery) -> Write:
    """Create a prepared query."""
    return Write(
        _request(
            "POST", "/v1/query", {"Name": query.name, "Session": query.session, "Service": {"Service": query.service}}
        ),
        lambda state, entry: state.put_query(created := decode(entry)["Query"]["ID"], query) and created,
        _read_id,
    )


def update_query(query_id: str, query: PreparedQuery) -> Write:
    """Change a prepared query, which must exist."""

    def effect(state: State, entry: Entry) -> bool:
        if query_id not in state.queries and query_id not in state.lapsed_queries:
            raise Refused
        return state.put_query(query_id, query)

    body = {"Name": query.name, "Session": query.session, "Service": {"Service": query.service}}
    return Write(_request("PUT", f"/v1/query/{query_id}", body), effect)


def delete_query(query_id: str) -> Write:
    """Delete a prepared query."""
    return Write(_request("DELETE", f"/v1/query/{query_id}"), lambda state, _: bool(state.queries.pop(query_id, True)))


# Configuration entries, and the settings of operators


def put_setting(name: str, number: int, cas: int | None = None) -> Write:
    """Write "entry", "autopilot" or "retention" with a number in it that makes no difference to a story."""
    path, body = {
        "entry": ("/v1/config", {"Kind": "service-defaults", "Name": "web", "MaxInboundConnections": number}),
        "autopilot": (
            "/v1/operator/autopilot/configuration",
            {
                "CleanupDeadServers": False,
                "LastContactThreshold": "1s",
                "ServerStabilizationTime": "1s",
                "RedundancyZoneTag": "zone",
                "UpgradeVersionTag": "lictor-version",
                "MaxTrailingLogs": 250 + number,
            },
        ),
        "retention": ("/v1/operator/retention", {"KeyHistoryBytes": 4000, "DeadNodeTimeout": f"{number}h"}),
    }[name]
    return Write(_request("PUT", path, body, cas=cas), lambda state, _: state.put(state.settings, name, number, cas))


def delete_entry(cas: int | None) -> Write:
    """Delete the configuration entry; one that is missing counts as deleted."""

    def effect(state: State, entry: Entry) -> bool:
        row = state.settings.get("entry")
        if row is None:  # Unless it is deleted while the request is on its way into the log.
            return not (cas and entry.command)
        return cas in (None, row.modified) and bool(state.settings.pop("entry"))

    return Write(_request("DELETE", "/v1/config/service-defaults/web", cas=cas), effect)


def set_gate(is_enabled: bool, cas: int) -> Write:
    """Switch a feature gate; an index of 0 is no condition."""
    return Write(
        _request("PUT", f"/v1/operator/feature/{LOCALIZED_DNS}", {"Enabled": is_enabled}, cas=cas),
        lambda state, _: state.put(state.settings, "gate", is_enabled, cas or None),
        lambda response: json.loads(response.body)["Applied"] if response.status == 200 else None,
    )


# Transactions


def transaction(*steps: Step, is_early: bool = False) -> Write:
    """Make all steps or none; the outcome is False, or the keys in the results with their modify indexes.

    Until namespaces are enabled, those of the steps are ignored. If it `is_early`, sent before that, they may be.
    """

    def effect(state: State, entry: Entry) -> list[tuple[str, int]]:
        results = []
        was_overtaken = is_early and entry.command and b"Namespace" not in entry.command
        for step in steps:
            part = state.writable(step.namespace if state.default.definitions and not was_overtaken else "")
            if not step.effect(part):
                raise Refused
            if step.key:
                results.append((step.key, part.keys[step.key].modified))
        return results

    def read_outcome(response: Response) -> Any:
        if response.status != 200:
            return False if response.status in (400, 409) else None
        return [
            (row["KV"]["Key"], row["KV"]["ModifyIndex"]) for row in json.loads(response.body)["Results"] if "KV" in row
        ]

    locks = tuple(step.key for step in steps if step.body.get("KV", {}).get("Verb") == "lock")
    return Write(
        _request("PUT", "/v1/txn", [step.body for step in steps]),
        effect,
        read_outcome,
        locks,
        is_shared=all(step.is_shared or step.namespace for step in steps),
        is_removal=all(step.is_removal for step in steps),
    )


def key_step(verb: str, name: str, key: Key, index: int, namespace: str = "") -> Step:
    """Return an operation on a key."""
    unlocked = key._replace(session="")
    effects: dict[str, Callable[[State], bool]] = {
        "set": lambda state: state.set_key(name, unlocked),
        "cas": lambda state: state.set_key(name, unlocked, index),
        "delete": lambda state: state.delete_key(name),
        "delete-cas": lambda state: state.delete_key(name, index),
        "lock": lambda state: state.acquire(name, key),
        "unlock": lambda state: state.release(name, key),
        "get": lambda state: name in state.keys,
        "check-index": lambda state: name in state.keys and state.keys[name].modified == index,
        "check-session": lambda state: name in state.keys and state.keys[name].session == key.session,
        "check-not-exists": lambda state: name not in state.keys,
    }
    value = base64.b64encode(key.value.encode()).decode()
    body = {"Verb": verb, "Key": name, "Value": value, "Index": index, "Session": key.session}
    if namespace:
        body["Namespace"] = namespace
    returned = "" if verb.startswith("delete") or verb == "check-not-exists" else name
    return Step({"KV": body}, effects[verb], returned, namespace=namespace)


def _has_index(row: Row | None, index: int) -> bool:
    return row is not None and row.modified == index


def node_step(verb: str, node: str, address: str, index: int) -> Step:
    """Return "cas" or "delete-cas" of a node."""

    def effect(state: State) -> bool:
        if verb == "cas":
            return state.put(state.nodes, node, address, index)
        return _has_index(state.nodes.get(node), index) and state.delete_node(node)

    return Step(
        {"Node": {"Verb": verb, "Node": {"Node": node, "Address": address, "ModifyIndex": index}}},
        effect,
        is_shared=True,
    )


def instance_step(verb: str, node: str, name: str, instance: Instance, index: int) -> Step:
    """Return "cas" or "delete-cas" of an instance."""

    def effect(state: State) -> bool:
        if verb == "cas":
            return state.put_instance(node, name, instance, index)
        return _has_index(state.instances.get((node, name)), index) and state.delete_instance(node, name)

    service = {**_instance_body(name, instance), "ModifyIndex": index}
    return Step({"Service": {"Verb": verb, "Node": node, "Service": service}}, effect, is_removal=verb != "cas")


def check_step(verb: str, node: str, name: str, check: Check, index: int) -> Step:
    """Return "cas" or "delete-cas" of a check."""

    def effect(state: State) -> bool:
        if verb == "cas":
            return state.put_check(node, name, check, index)
        return _has_index(state.checks.get((node, name)), index) and state.delete_check(node, name)

    body = {"Check": {"Verb": verb, "Check": {**_check_body(node, name, check), "ModifyIndex": index}}}
    return Step(body, effect, is_shared=not check.service, is_removal=verb != "cas")


# Namespaces


def put_namespace(name: str, description: str) -> Write:
    """Create a namespace, or change its description."""

    def effect(state: State, entry: Entry) -> bool:
        return state.put_namespace(name, description, bool(entry.command and decode(entry).get("Policy")))

    request = _request("PUT", "/v1/namespace", {"Name": name, "Description": description})
    return Write(_as_manager(request), effect, lambda response: {200: True, 404: False}.get(response.status))


def delete_namespace(name: str) -> Write:
    """Begin to delete a namespace."""
    return Write(_as_manager(_request("DELETE", f"/v1/namespace/{name}")), lambda state, _: state.mark_namespace(name))


def create_token(namespace: str) -> Write:
    """Create the token of a namespace. It has no rules, and the same IDs each time."""

    def effect(state: State, entry: Entry) -> bool:
        state.acl.add("token")
        return True

    scope = Scope(namespace)
    body = {"SecretID": scope.secret, "AccessorID": f"a{scope.secret[1:]}"}
    return Write(_as_manager(_request("PUT", "/v1/acl/token", body)), effect).within(scope)


def _as_manager(request: Request) -> Request:
    return request._replace(headers=(("X-Consul-Token", MANAGEMENT_TOKEN),))
