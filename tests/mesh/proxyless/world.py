"""Composes the snapshots of gRPC programs in a `tests.mesh.snapshot.world.World`."""

from agent.proxyless.listeners import ListenerKey, plan_listener
from mesh.proxyless.bootstrap import SERVER_PREFIX
from mesh.snapshot.draft import Registration

SERVER = f"{SERVER_PREFIX}0.0.0.0:8080"


async def register_program(world, name, address="10.0.0.1", **fields):
    marks = {"Connect": {"Native": True}, "Meta": {"grpc-native": "true", **fields.pop("Meta", {})}}
    return await world.register(f"node-{address}", address, **{"Service": name, "Port": 8080, **marks, **fields})


async def compose_listener(world, instance, name):
    """Return the snapshot behind a listener's name; None if it cannot be completed."""
    plan, answers = plan_listener(ListenerKey(name), ["consul"]), {}
    while True:
        found = plan.compose(Registration(instance, "10.0.0.9", "dc1", world.default_allow), answers)
        if not (missing := found.dependencies - answers.keys()):
            return found.snapshot
        answers |= {dependency: await world.answer(dependency) for dependency in missing}


async def translate_listener(world, instance, name):
    return plan_listener(ListenerKey(name), ["consul"]).translate(await compose_listener(world, instance, name))
