"""Pods may use the servers only once the controller has written everything since their state was replaced."""

import asyncio

from kubernetes_controller.pods.access_control import Reviewer
from kubernetes_controller.recovery import HoldKeeper, keep_trust
from tests.kubernetes_controller.harness import create_context, run_in_virtual_time, running
from tests.kubernetes_controller.object_store import ObjectStore


class Servers:
    """`hold` is None for those of 0.8."""

    def __init__(self, hold, has_method=True):
        self.hold, self.has_method, self.writes, self.export = hold, has_method, 0, ""

    async def get(self, path):
        if "auth-method" in path:
            return {} if self.has_method else None
        return None if self.hold is None else {"ID": self.hold}

    async def put(self, path, body):
        self.writes += 1
        is_current = body.get("PreviousID", "") == self.hold
        self.hold = body.get("ID", "") if is_current else self.hold
        return is_current

    async def blocking_get(self, path, index, wait):
        await asyncio.sleep(1)
        return self.export, 1


def lead(servers, steps):
    async def main():
        done = set()
        context = create_context(cluster=servers, method="pods", reviewer=Reviewer("", "", ""))
        keeper = HoldKeeper(context, {name: lambda name=name: name in done for name in ("catalog", "documents")})
        await keeper.begin()
        async with running(context.reconciler):
            await asyncio.sleep(5)
            await steps(keeper, done)

    run_in_virtual_time(main())


def test_empty_servers_are_held_until_every_part_is_written():
    async def steps(keeper, done):
        for part in ("catalog", "documents"):
            assert servers.hold
            done.add(part)
            await asyncio.sleep(5)
        assert (servers.hold, servers.writes) == ("", 2) and not keeper.term_ended.is_set()

    lead(servers := Servers("", has_method=False), steps)


def test_a_restore_ends_the_term_and_its_hold_stays():
    async def steps(keeper, done):
        servers.hold = "second"
        done.update(("catalog", "documents"))
        await asyncio.sleep(5)
        assert keeper.term_ended.is_set() and servers.hold == "second"

    lead(servers := Servers("first"), steps)


def test_servers_that_are_upgraded_later_learn_that_restores_need_a_hold():
    async def steps(keeper, done):
        done.update(("catalog", "documents"))
        await asyncio.sleep(5)
        assert servers.writes == 0
        servers.hold = ""
        await asyncio.sleep(5)
        assert servers.writes == 1

    lead(servers := Servers(None), steps)


def test_the_secret_follows_the_meshs_ca_but_not_its_absence():
    async def main():
        api, servers = ObjectStore(), Servers("")
        keep_trust(context := create_context(api, servers))
        async with running(context.reconciler):
            for export, stored in (("first", "first"), ("", "first"), (None, "first"), ("next", "next")):
                servers.export = export
                await asyncio.sleep(10)
                assert api.read_secret("lictor-mesh-ca") == {"export": stored}

    run_in_virtual_time(main())
