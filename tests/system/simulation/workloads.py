"""The workloads of a story's clients. A short story has only one, so that its few requests interact."""

import random
from collections.abc import Callable
from typing import Any, NamedTuple

from tests.system.simulation import reads, writes
from tests.system.simulation.history import History
from tests.system.simulation.model import Check, Instance, Key, PreparedQuery, Session, State
from tests.system.simulation.reads import Read
from tests.system.simulation.scope import NAMING, Scope
from tests.system.simulation.writes import NODE_CHECK, Write

FIRST_WRITES = (
    writes.register("n0", "10.0.0.1", ("web-0", Instance("web", "10.0.0.2"))),
    writes.register("n1", "10.0.0.3", ("web-1", Instance("web", "10.0.0.4")), (NODE_CHECK, Check("passing"))),
)
"""Made before any fault. n0 is never changed, so no response about `web` may ever be empty."""
SESSION_TTL = 0.3
NAMESPACES = ("shop", "shop", "shop", "test", "")
"""Those that clients choose from; most requests go to one, so that they interact."""


class Writer:
    """Generates writes. Those of one call are made at the same moment, and most of them contend for something."""

    def __init__(self, dice: random.Random, history: History) -> None:
        self._dice = dice
        self._history = history
        self._count = 0
        self._namespace = ""
        """The namespace whose rows the current writes are based on."""
        self.may_enable_namespaces = False

    def _number(self) -> int:
        self._count += 1
        return self._count

    def _address(self) -> str:
        return "10.1.{}.{}".format(*divmod(self._number(), 256))

    def _key(self, session: str = "") -> Key:
        return Key(f"v{self._number()}", session=session)

    def _known_state(self) -> State:
        """Return the state that a client has read last, which may be out of date."""
        latest = self._history.latest
        state = latest if self._dice.random() < 0.8 else self._dice.choice(self._history.states[-4:])
        return state.within(self._namespace)

    def _index(self, table: str, name: Any) -> int:
        row = getattr(self._known_state(), table).get(name)
        return row.modified if row else 0

    def _pick(self, *choices: Callable[[], Write]) -> list[Write]:
        return [self._dice.choice(choices)() for _ in range(self._dice.choice((1, 1, 2, 3)))]

    def keys(self) -> list[Write]:
        """Return writes of keys, alone and in transactions."""
        dice = self._dice
        name = dice.choice(("a", "a", "b", "dir/x", "dir/y/z"))
        index = self._index("keys", name)

        def transaction() -> Write:
            verb = dice.choice(("cas", "delete-cas", "check-index", "check-not-exists", "get"))
            others = (writes.key_step(dice.choice(("set", "set", "delete")), other, self._key(), 0) for other in "ab")
            steps = [writes.key_step(verb, name, self._key(), index), *others]
            return writes.transaction(*dice.sample(steps, 3))

        return self._pick(
            lambda: writes.put_key(name, self._key()),
            lambda: writes.put_key(name, self._key(), index),
            lambda: writes.put_key(name, self._key(), index),
            lambda: writes.delete_key(name, dice.choice((None, index))),
            lambda: writes.delete_tree(dice.choice(("dir", "dir/", "dir/y", "dir/y/z"))),
            transaction,
        )

    def expiring_keys(self) -> list[Write]:
        """Return writes of keys with a time to live, and some without."""
        name = self._dice.choice(("a", "b", "dir/x", "dir/y/z"))
        cas = self._dice.choice((None, None, self._index("keys", name)))
        return [writes.put_key(name, self._key(), cas, ttl=1)] if self._dice.random() < 0.6 else self.keys()

    def locks(self) -> list[Write]:
        """Return writes of sessions, their locks and their checks."""
        dice, state = self._dice, self._known_state()
        sessions = [name for name, session in state.sessions.items() if session.node == "n1"]
        if not sessions or (len(sessions) < 3 and dice.random() < 0.8 - 0.2 * len(sessions)):
            if "n1" not in state.nodes or state.checks_of("n1", "").get(NODE_CHECK) != "passing":
                return [writes.register("n1", self._address(), check=(NODE_CHECK, Check("passing")))]
            return [self._create_session() for _ in range(2)]
        holder = state.keys["a"].session if "a" in state.keys and state.keys["a"].session else dice.choice(sessions)

        def acquire() -> Write:
            key = self._key(dice.choice(sessions))
            if dice.random() < 0.25:
                return writes.transaction(writes.key_step("lock", "a", key, 0))
            return writes.put_key("a", key, verb="acquire")

        def rarely() -> Write:
            guard = writes.key_step(dice.choice(("check-session", "unlock")), "a", self._key(holder), 0)
            return dice.choice(
                (
                    writes.register("n1", self._address(), check=(NODE_CHECK, Check("critical"))),
                    writes.put_key("a", self._key(holder), verb="release"),
                    writes.transaction(guard, writes.key_step("set", "b", self._key(), 0)),
                    writes.put_key("a", self._key()),
                )
            )

        return self._pick(
            acquire,
            acquire,
            acquire,
            rarely,
            lambda: writes.destroy_session(holder),
            lambda: writes.renew_session(holder),
        )

    def _create_session(self) -> Write:
        choose = self._dice.choice
        session = Session(
            "n1",
            choose(((), (NODE_CHECK,))),
            choose(("release", "delete")),
            choose((0.0, 0.3, 2.0)),
            choose((0.0, SESSION_TTL)),
        )
        return writes.create_session(session, f"session {self._number()}")

    def catalog(self) -> list[Write]:
        """Return writes of nodes, instances and checks, alone and with check-and-set."""
        dice = self._dice
        node, name = dice.choice(("n1", "n1", "n2")), dice.choice(("web-1", "web-1", "web-2", "db-1"))
        service = dice.choice(("", name))
        check_id = service or NODE_CHECK

        def instance() -> Instance:
            return Instance(name.partition("-")[0], self._address())

        def check() -> Check:
            return Check(dice.choice(("passing", "warning", "critical")), service, f"o{self._number()}")

        def verb() -> str:
            return dice.choice(("cas", "cas", "delete-cas"))

        if dice.random() < 0.3:
            step = dice.choice(
                (
                    lambda: writes.node_step(verb(), node, self._address(), self._index("nodes", node)),
                    lambda: writes.instance_step(
                        verb(), node, name, instance(), self._index("instances", (node, name))
                    ),
                    lambda: writes.check_step(
                        verb(), node, check_id, check(), self._index("visible_checks", (node, check_id))
                    ),
                )
            )
            return self._pick(lambda: writes.transaction(step()))
        return self._pick(
            lambda: writes.register(node, self._address()),
            lambda: writes.register(node, self._address(), (name, instance())),
            lambda: writes.register(node, self._address(), (name, instance()), (check_id, check())),
            lambda: writes.register(node, self._address(), check=(check_id, check())),
            lambda: writes.deregister(node, *dice.choice(((), (name,), ("", check_id)))),
        )

    def queries(self) -> list[Write]:
        """Return writes of prepared queries, and of what they depend on."""
        dice, state = self._dice, self._known_state()
        if state.queries and dice.random() < 0.4:
            return self.catalog()
        session = dice.choice(("", *(name for name, session in state.sessions.items() if session.node == "n1")))

        def query() -> PreparedQuery:
            return PreparedQuery("q", dice.choice(("web", "web", "db")), session)

        if not state.queries:
            return self._pick(
                lambda: writes.put_query(query()), lambda: writes.put_query(query()), self._create_session
            )
        existing = next(iter(state.queries))
        return self._pick(
            lambda: writes.update_query(existing, query()),
            lambda: writes.update_query(existing, query()),
            lambda: (
                writes.destroy_session(state.queries[existing].session)
                if state.queries[existing].session
                else writes.delete_query(existing)
            ),
        )

    def settings(self) -> list[Write]:
        """Return writes of a configuration entry or of an operator's settings, most with check-and-set."""
        dice = self._dice
        name = dice.choice(("entry", "entry", "autopilot", "retention", "gate"))
        index = self._index("settings", name)
        if name == "gate":
            return self._pick(lambda: writes.set_gate(dice.random() < 0.5, index))

        def put() -> Write:
            return writes.put_setting(name, self._number(), index if dice.random() < 0.8 else None)

        return self._pick(put, put, lambda: writes.delete_entry(index) if name == "entry" else put())

    def in_namespace(self, generate: "Callable[[Writer], list[Write]]") -> list[Write]:
        """Return the writes of `generate` for a namespace, which need not exist, and some that create or delete it."""
        dice, state = self._dice, self._history.latest
        namespace = dice.choice(NAMESPACES)
        has_token = "token" in state.within(namespace).acl
        scope = Scope(namespace, "token" if has_token and dice.random() < 0.3 else dice.choice(NAMING))
        # Sometimes with the indexes and sessions of another namespace.
        self._namespace = namespace if dice.random() < 0.9 else dice.choice(NAMESPACES)
        generated = [write.within(scope) for write in generate(self)]
        self._namespace = ""
        if not namespace or not self.may_enable_namespaces:
            return generated
        if dice.random() < (0.05 if state.is_writable(namespace) else 0.7):
            generated.append(writes.put_namespace(namespace, f"d{self._number()}"))
        elif dice.random() < 0.12:
            generated.append(writes.delete_namespace(namespace))
        elif not has_token and dice.random() < 0.6:
            generated.append(writes.create_token(namespace))
        return dice.sample(generated, len(generated))

    def keys_across_namespaces(self) -> list[Write]:
        """Return writes of keys, or a transaction that sets one in two namespaces."""
        if self._dice.random() < 0.85:
            return self.keys()
        steps = [writes.key_step("set", "a", self._key(), 0, name) for name in ("shop", "test")]
        return [writes.transaction(*steps, is_early=not self._history.latest.definitions)]


class Workload(NamedTuple):
    """Writes, reads, what has to be written first, and how many clients hold a lock or semaphore with that `limit`."""

    write: Callable[[Writer], list[Write]] | None
    reads: tuple[Read, ...]
    first_writes: tuple[Write, ...] = FIRST_WRITES[:1]
    holders: int = 0
    limit: int = 1
    has_namespaces: bool = False


def _in_namespaces(workload: Workload, *more: Read) -> Workload:
    """Return a workload with the same names in several namespaces, and `more` reads that are about all of them."""
    generate = workload.write
    assert generate is not None
    scopes = [*(Scope("shop", by) for by in NAMING), Scope("test"), Scope()]
    own = [read for read in workload.reads if read not in reads.OF_NODES]
    return workload._replace(
        write=lambda writer: writer.in_namespace(generate),
        reads=(*(read.within(scope) for read in own for scope in scopes), *more, *more, *reads.NAMESPACES),
        has_namespaces=True,
    )


_KEEP_HISTORY = writes.put_setting("retention", 1_000_000)
IN_DEFAULT = {
    "keys": Workload(Writer.keys, reads.KEYS),
    "expiring keys": Workload(Writer.expiring_keys, (*reads.KEYS[:5], *[reads.HISTORY] * 3), (_KEEP_HISTORY,)),
    "locks": Workload(Writer.locks, (reads.KEYS[0], *reads.SESSIONS), FIRST_WRITES),
    "holders": Workload(None, (), holders=2),
    "semaphore": Workload(None, (), holders=3, limit=2),
    "discovery": Workload(Writer.catalog, (*reads.DISCOVERY, *reads.NAMES[:2]), FIRST_WRITES),
    "DNS": Workload(Writer.catalog, (reads.HEALTH, reads.NAMES[0], *reads.NAMES[:2]), FIRST_WRITES),
    "queries": Workload(Writer.queries, (*reads.QUERIES, reads.QUERIES[1], reads.NAMES[2]), FIRST_WRITES),
    "settings": Workload(Writer.settings, reads.SETTINGS),
}
WORKLOADS = IN_DEFAULT | {
    "keys in namespaces": _in_namespaces(Workload(Writer.keys_across_namespaces, reads.KEYS), reads.ALL_KEYS),
    "expiring keys in namespaces": _in_namespaces(IN_DEFAULT["expiring keys"], reads.ALL_KEYS),
    "locks in namespaces": _in_namespaces(IN_DEFAULT["locks"], reads.ALL_SESSIONS),
    "discovery in namespaces": _in_namespaces(IN_DEFAULT["discovery"], reads.ALL_CHECKS),
    "DNS in namespaces": _in_namespaces(IN_DEFAULT["DNS"]),
}
