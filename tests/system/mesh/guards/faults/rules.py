"""The calls of the mesh, and random changes of its rules. Like `model.py`, it imports nothing of lictor."""

import copy
import itertools

from tests.system.mesh.guards.model import Call, Policy, Service, Source, World

PROTOCOLS = {"db": "tcp", "api": "http", "cache": "tcp", "ledger": "tcp", "feed": "grpc"}
"""The called services."""
GATEWAY, TRANSPARENT, BUILT_IN, DIRECT = "edge", "batch", "cache", "audit"
"""`DIRECT` has no proxy: it dials sidecars with its certificate, whatever their checks say."""
CALLERS = ("shop", TRANSPARENT, GATEWAY, DIRECT)
JOBS = tuple(f"job-{number}" for number in range(9))
"""Callers that never call."""
PATHS = ("/", "/admin")
ROUTED = ("api", "feed")
"""The services behind the gateway."""
GUARDS = (*PROTOCOLS, GATEWAY)
"""The proxies that have rules."""
PODS = ("shop", "ledger", "feed")
LOCAL = ("db", "api", BUILT_IN, TRANSPARENT, GATEWAY)
"""The proxies of the client agent."""
PROXIES = (*LOCAL, *PODS)
ENVOYS = tuple(name for name in PROXIES if name != BUILT_IN)
PATH_POLICIES = (Policy("deny", path="/admin"), Policy("deny", path="/"))
POLICIES = (*PATH_POLICIES, *(Policy(action, Source(name)) for action in ("allow", "deny") for name in CALLERS))
PERMISSIONS = ((("deny", "/admin"), ("allow", "/")), (("allow", "/admin"),))


def first_world(default_allow):
    allowed = dict.fromkeys(map(Source, CALLERS), "allow")
    services = {name: Service(protocol, dict(allowed)) for name, protocol in PROTOCOLS.items()}
    services[GATEWAY] = Service("http", {Source("*"): "allow"})  # Only policies restrict the clients of a gateway.
    return World({**services, "*": Service()}, default_allow)


def list_calls(callers):
    return [
        Call(Source(caller), name, path)
        for caller, name, path in itertools.product(callers, PROTOCOLS, PATHS)
        if name in ROUTED or (path == "/" and caller != GATEWAY)
    ]


def list_guards(call):
    """Return the proxies that decide about a call."""
    return [GATEWAY, call.destination] if call.source.name == GATEWAY else [call.destination]


def admits(world, guard, call):
    return world.allows(call._replace(destination=guard))


def allows(world, call):
    return all(admits(world, guard, call) for guard in list_guards(call))


def list_revoked(before, after, guard):
    calls = (call for call in list_calls(CALLERS) if guard in list_guards(call))
    return [call for call in calls if admits(before, guard, call) and not admits(after, guard, call)]


def may_revoke(before, after, guard):
    """Return whether a change takes a right away, or might: see "Open connections" in the manual."""
    old, new = before.services[guard], after.services[guard]
    calls = (Call(Source(name), guard, path) for name in (*CALLERS, *JOBS, "stranger") for path in (*PATHS, "/other"))
    if any(before.allows(call) and not after.allows(call) for call in calls):
        return True
    intentions = (*old.intentions.values(), *new.intentions.values())
    if not (old.policies or new.policies or any(isinstance(item, tuple) for item in intentions)):
        return False  # Only plain intentions are compared exactly.
    changed = {source for source, _ in old.intentions.items() ^ new.intentions.items()}
    return any(source.name == "*" or new.intentions.get(source) != "allow" for source in changed) or any(
        policy.action == "allow" or policy in new.policies for policy in old.policies ^ new.policies
    )


def _change(world, guard, random):
    """Return a world that differs in at most one entry."""
    world = copy.deepcopy(world)
    service = world.services[guard]
    if guard == GATEWAY:
        service.policies ^= {random.choice(PATH_POLICIES)}
    elif random.random() < 0.3:
        choices = [item for item in POLICIES if item in service.policies] * 9
        service.policies ^= {random.choice(choices + [item for item in POLICIES if guard in ROUTED or not item.path])}
    else:
        source = Source(random.choice((*CALLERS, "*", random.choice(JOBS))))
        service.intentions[source] = random.choice(("allow", "allow", "deny", None, *PERMISSIONS * (guard in ROUTED)))
    return world


def choose_change(world, guard, random, wanted):
    """Return a world with a "denial", a "direct denial", a "grant" or "any" change for one guard, or else None.

    A direct denial is one that only the guard itself can enforce: its caller heeds neither checks nor intentions.
    """
    direct = GATEWAY if guard == GATEWAY else DIRECT
    callers = {"denial": CALLERS, "direct denial": (direct,)}.get(wanted, ())
    for _ in range(200):
        after = _change(world, guard, random)
        if after == world:
            continue
        if any(call.source.name in callers for call in list_revoked(world, after, guard)):
            return after
        if wanted == "any" or (wanted == "grant" and not may_revoke(world, after, guard)):
            return after
    return None


def choose_repair(world, guard, random):
    """Return a world in which a guard that refuses most calls, or all direct ones, is more open; else None."""
    calls = [call for call in list_calls(CALLERS) if guard in list_guards(call)]
    refused = [call for call in calls if not admits(world, guard, call)]
    has_direct = guard == GATEWAY or any(call.source.name == DIRECT and call not in refused for call in calls)
    if has_direct and 2 * len(refused) <= len(calls):
        return None
    world = copy.deepcopy(world)
    if policies := world.services[guard].policies:
        policies.remove(min(policies, key=POLICIES.index))
    else:
        world.services[guard].intentions[random.choice(refused).source] = "allow"
    return world
