"""`lictor` without automatic garbage collection, and with a route that lists the cycles among its garbage."""

import gc
import sys
from collections import Counter, deque
from collections.abc import Iterator
from types import FrameType, FunctionType
from typing import Any

from agent import expiry
from agent.cli.main import main
from agent.cluster import cache
from agent.http.api import TAGS
from agent.http.routing import ApiRequest, route
from eventloop import memory

GARBAGE = "/v1/test/garbage"


def take_cycles() -> dict[str, int]:
    """Collect the garbage that an agent would keep if all of it were frozen, and count its cycles by description."""
    memory.freeze()
    for _ in range(4):
        memory.drop_tracebacks()
    gc.unfreeze()
    gc.set_debug(gc.DEBUG_SAVEALL)
    gc.collect()
    gc.set_debug(0)
    objects = {id(one): one for one in gc.garbage}
    gc.garbage.clear()
    edges = {key: [id(to) for to in gc.get_referents(one) if id(to) in objects] for key, one in objects.items()}
    cycles = Counter(_describe(cycle) for cycle in _list_cycles(objects, edges) if not any(map(_is_made_once, cycle)))
    objects.clear()
    gc.collect()
    return dict(cycles)


def _list_cycles(objects: dict[int, Any], edges: dict[int, list[int]]) -> list[list[Any]]:
    return [[objects[key] for key in cycle] for cycle in _find_cycles(edges)]


def _is_made_once(one: Any) -> bool:
    """Return whether it is left by an import, or by msgspec when the OpenAPI document is made."""
    if isinstance(one, FunctionType):
        return one.__module__.startswith("msgspec.")
    return isinstance(one, type) or type(one).__module__.startswith("attr.")  # It builds aiohttp's classes.


def _find_cycles(edges: dict[int, list[int]]) -> Iterator[list[int]]:
    """Yield a cycle of each strongly connected component (Kosaraju's algorithm)."""
    finished, seen = [], set()
    stack = [(0, iter(edges))]
    while stack:
        key = next((key for key in stack[-1][1] if key not in seen), None)
        if key is None:
            finished.append(stack.pop()[0])
        else:
            seen.add(key)
            stack.append((key, iter(edges[key])))
    sources: dict[int, list[int]] = {key: [] for key in edges}
    for key, targets in edges.items():
        for target in targets:
            sources[target].append(key)
    following: dict[int, int] = {}
    for root in reversed(finished[:-1]):
        if root in following:
            continue
        following[root], queue, cycle = root, deque([root]), []
        while queue:
            key = queue.popleft()
            for source in sources[key]:
                if source == root and not cycle:
                    cycle = [key]
                    while cycle[-1] != root:
                        cycle.append(following[cycle[-1]])
                elif source not in following:
                    following[source] = key
                    queue.append(source)
        if cycle:
            yield cycle


def _describe(cycle: list[Any]) -> str:
    names = [_name(one) for one in cycle if type(one).__name__ not in ("traceback", "cell", "dict")] or ["dict"]
    start = names.index(min(names))
    return " -> ".join(names[start:] + names[:start])


def _name(one: Any) -> str:
    if isinstance(one, FrameType):
        return f"{one.f_code.co_qualname}:{one.f_lineno}"
    return f"{one.__qualname__}()" if callable(one) and hasattr(one, "__qualname__") else type(one).__qualname__


def add_route() -> None:
    TAGS[__name__] = "test"

    @route("DELETE", GARBAGE)
    async def take_garbage(request: ApiRequest) -> dict[str, int]:
        return take_cycles()

    @route("PUT", GARBAGE)
    async def leave_garbage(request: ApiRequest) -> bool:
        cycle: list[Any] = []
        cycle.append(cycle)
        return True

    async def never() -> None:
        pass

    cache.MAX_ENTRIES = 32  # So that entries are evicted.
    expiry.INTERVAL = 3.0
    memory.DISMANTLE_DELAY = 0
    memory.is_freezing = lambda: True
    memory.freeze_startup_objects = take_cycles
    memory.collect_young_periodically = never


if __name__ == "__main__":
    add_route()
    sys.exit(main())
