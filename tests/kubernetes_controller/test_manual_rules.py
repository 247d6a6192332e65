"""Rules that have no document outlive the servers' data, and admit no more afterwards."""

import asyncio
import contextlib
import json
from urllib.parse import unquote

import pytest

from http_client.api.protocol import ApiError
from kubernetes_controller import manual_rules
from kubernetes_controller.manual_rules import ManualRules, combine_intentions
from kubernetes_controller.namespace_keeper import NamespaceKeeper
from kubernetes_controller.pods.login_hold import hold_new_method
from model.parsers.config_entry_input import parse_entry
from tests.kubernetes_controller.harness import create_context, run_in_virtual_time, running
from tests.kubernetes_controller.object_store import ObjectStore

ALLOW, DENY = {"Action": "allow"}, {"Action": "deny"}
READ, WRITE = ({"Permissions": [{"Action": "allow", "HTTP": {"Methods": [method]}}]} for method in ("GET", "PUT"))
POLICY = {"Kind": "workload-policy", "Name": "strict", "DefaultAction": "deny"}


def intentions(name, **sources):
    listed = [{"Name": caller, **fields} for caller, fields in sources.items()]
    return {"Kind": "service-intentions", "Name": name, "Sources": listed}


class Servers:
    """They refuse the entries in which `refused` occurs."""

    def __init__(self, *entries):
        self.entries = {f"/v1/config/{entry['Kind']}/{entry['Name']}": entry for entry in entries}
        self.hold, self.has_method, self.refused = "", True, "nothing"

    async def lose_data(self):
        self.entries, self.has_method = {}, False
        await asyncio.sleep(10)
        await hold_new_method(self, "pods")
        self.has_method = True
        await asyncio.sleep(10)

    def read_sources(self, name):
        sources = self.entries[f"/v1/config/service-intentions/{name}"]["Sources"]
        return {source["Name"]: source.get("Action", "permissions") for source in sources}

    async def get(self, path, **params):
        if "auth-method" in path:
            return {} if self.has_method else None
        if "login-hold" in path:
            return {"ID": self.hold}
        entry = self.entries.get(unquote(path).replace("internal/manual-entry", "config"))
        if "manual-entry" in path:
            return [entry] if entry is not None and entry["Name"] != "generated" else []
        return entry and {**entry, "ModifyIndex": 1}

    async def blocking_get(self, path, index, wait):
        await asyncio.sleep(3)
        return [{**entry, "ModifyIndex": 1} for key, entry in self.entries.items() if key.startswith(path)], 1

    async def put(self, path, body, **params):
        if "login-hold" in path:
            self.hold = body["ID"]
        elif self.refused in json.dumps(body):
            raise ApiError("invalid", 500)
        else:
            self.entries[f"{path}/{body['Kind']}/{body['Name']}"] = body
        return True


@contextlib.asynccontextmanager
async def term(api, servers):
    context = create_context(api, servers, method="pods")
    rules = ManualRules(context, NamespaceKeeper(create_context()), lambda: True)
    async with running(context.reconciler):
        await asyncio.sleep(10)
        yield rules


def recover(servers, hold=None):
    """Copy the rules, replace the servers' state, and return whether the next term has repaired it."""

    async def main():
        api = ObjectStore()
        async with term(api, servers):
            await servers.lose_data()
        servers.hold = hold or servers.hold
        async with term(api, servers) as rules:
            return rules.is_written()

    return run_in_virtual_time(main())


def test_only_what_no_document_has_comes_back():
    manual = intentions("manual", a=ALLOW, b={**DENY, "LegacyID": "1"}, c=READ)
    servers = Servers(intentions("generated", a=DENY), manual, POLICY)
    assert recover(servers)
    assert [entry["Name"] for entry in servers.entries.values()] == ["manual", "strict"]
    assert servers.read_sources("manual") == {"a": "allow", "b": "deny", "c": "permissions"}
    assert "LegacyID" not in json.dumps(servers.entries)


def test_a_restore_is_left_as_it_is():
    servers = Servers(intentions("web", a=DENY))
    assert recover(servers, hold="8f246b77-f3e1-4f88-9b48-8ec93abf3e05") and not servers.entries


def test_permissions_that_the_servers_refuse_deny_their_caller():
    servers = Servers(intentions("web", a=ALLOW, b=READ))
    servers.refused = "Permissions"
    assert recover(servers) and servers.read_sources("web") == {"a": "allow", "b": "deny"}


def test_a_policy_that_the_servers_refuse_keeps_the_hold(caplog):
    servers = Servers(POLICY, {**POLICY, "Name": "other"})
    servers.refused = "strict"
    assert not recover(servers) and "missing: workload-policy/strict (invalid). To go on, restore" in caplog.text
    assert [entry["Name"] for entry in servers.entries.values()] == ["other"]


def test_intentions_to_all_namespaces_keep_the_hold_until_there_are_namespaces(caplog):
    assert not recover(Servers({**intentions("*", a=DENY), "Namespace": "*"})) and "need namespaces" in caplog.text


def test_rules_that_were_too_many_for_a_copy_keep_the_hold(monkeypatch):
    monkeypatch.setattr(manual_rules, "MAX_BYTES", 20)
    assert not recover(Servers(POLICY))


@pytest.mark.parametrize("first", [ALLOW, DENY, READ, WRITE])
@pytest.mark.parametrize("second", [ALLOW, DENY, READ, WRITE])
def test_of_two_intentions_for_one_caller_the_result_admits_what_both_do(first, second):
    def list_methods(entry):
        (source,) = entry.sources
        if source.permissions:
            return set(source.permissions[0].http.methods)
        return {"GET", "PUT"} if source.action == "allow" else set()

    present, copied = (parse_entry(intentions("web", a=fields)) for fields in (first, second))
    assert list_methods(combine_intentions(present, copied)) == list_methods(present) & list_methods(copied)
