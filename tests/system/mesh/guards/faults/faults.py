"""What keeps proxies from being updated. Each fault says which proxies it affects, and how."""

import signal
from collections.abc import Callable
from enum import Enum, auto
from typing import NamedTuple

from tests.support.waiting import until
from tests.system.mesh.guards.faults.rules import BUILT_IN, ENVOYS, GUARDS, LOCAL, PODS, PROXIES

CLUSTER_FAULTS = (
    *("restore", "rejected_listeners", "silent_server", "killed_server"),
    *("agent_restart", "agent_outage", "server_outage"),
)
PROXY_FAULTS = ("deleted_tokens", "replaced_tokens", "reset_link", "silent_link")


class Effect(Enum):
    DELAYED = auto()
    """The proxy gets its updates late."""
    REFUSED = auto()
    REJECTING = auto()
    CUT_OFF = auto()
    """No agent can reach the proxy."""


class Fault(NamedTuple):
    """`end` removes the cause, and touches no proxy. `prepare` comes before the last rules that all proxies get."""

    kind: str
    effects: dict
    begin: Callable[[], object]
    end: Callable[[], object] = bool
    prepare: Callable[[], object] = bool
    detail: str = ""

    def __str__(self):
        names = [name for name, effect in self.effects.items() if effect is not Effect.DELAYED]
        return " ".join(filter(None, (self.kind, self.detail, *names)))


class Faults:
    def __init__(self, cluster, random):
        self._cluster, self._random, self._spared = cluster, random, []

    def choose(self, kinds):
        """Return faults of these kinds. No proxy loses both its token and its link."""
        self._spared = self._random.sample(PROXIES, len(PROXIES))
        return [getattr(self, kind)() for kind in kinds]

    def _take(self, count, among=PROXIES):
        names = [name for name in self._spared if name in among][:count]
        self._spared = [name for name in self._spared if name not in names]
        return names

    # Tokens

    def _delete(self, names, secrets):
        for name in names:
            self._cluster.withhold_credential(name)
            secrets[name] = [*secrets.get(name, ()), *self._cluster.delete_tokens(name)]

    def _recreate(self, secrets):
        for name, items in secrets.items():
            for secret in items:
                self._cluster.create_token(name, secret)
            if name in PODS:
                self._cluster.offer_credential(name)

    def deleted_tokens(self):
        """In the end, the same tokens are created again."""
        names, secrets = self._take(2, GUARDS) + self._take(self._random.randrange(2)), {}
        effects = dict.fromkeys(names, Effect.REFUSED)
        return Fault("deleted_tokens", effects, lambda: self._delete(names, secrets), lambda: self._recreate(secrets))

    def replaced_tokens(self):
        """In the end, a Pod may log in again, and another Envoy has a new token in its file."""
        names = self._take(2, ENVOYS)

        def end():
            for name in names:
                self._cluster.offer_credential(name)

        return Fault("replaced_tokens", dict.fromkeys(names, Effect.REFUSED), lambda: self._delete(names, {}), end)

    def restore(self):
        """The snapshot has earlier rules, and lacks the tokens of some proxies."""
        names, secrets, file = self._take(self._random.randrange(1, 3)), {}, self._cluster.folder / "backup.snap"

        def run(verb):
            until(lambda: self._cluster.cli("snapshot", verb, str(file)).returncode == 0, what=f"snapshot {verb}")

        def prepare():
            self._delete(names, secrets)
            run("save")
            self._recreate(secrets)

        def begin():
            for name in names:
                self._cluster.withhold_credential(name)
                secrets[name] = self._cluster.list_tokens(name)
            run("restore")

        effects = dict.fromkeys(names, Effect.REFUSED)
        return Fault("restore", effects, begin, lambda: self._recreate(secrets), prepare)

    # Links

    def _break_link(self, state, among):
        links = {name: self._cluster.links[name] for name in self._take(1, among)}

        def set_state(state):
            for link in links.values():
                link.set_state(state)

        effects = dict.fromkeys(links, Effect.CUT_OFF)
        return Fault(f"{state}_link", effects, lambda: set_state(state), lambda: set_state("up"))

    def reset_link(self):
        return self._break_link("reset", GUARDS)

    def silent_link(self):
        return self._break_link("silent", [name for name in PROXIES if name != BUILT_IN])

    # Configuration

    def rejected_listeners(self):
        logs = {"Enabled": True, "Type": "file", "Path": str(self._cluster.folder / "missing" / "access.log")}
        return Fault(
            "rejected_listeners",
            dict.fromkeys(ENVOYS, Effect.REJECTING),
            lambda: self._cluster.write("proxy-defaults", "global", AccessLogs=logs),
            lambda: self._cluster.write("proxy-defaults", "global", is_present=False),
        )

    # Processes

    def _stop(self, kind, nodes, number, effects):
        def begin():
            for node in nodes:
                node.is_up = False
                node.process.send_signal(number) if number == signal.SIGSTOP else node.stop(number)

        def end():
            for node in nodes:
                node.process.send_signal(signal.SIGCONT) if number == signal.SIGSTOP else node.start()
            for node in nodes:
                node.ready()
                node.is_up = True

        return Fault(kind, effects, begin, end, detail=f"({number.name} {[node.folder.name for node in nodes]})")

    def _stop_server(self, kind, number):
        """Stop the server of a called Pod."""
        hosts = self._cluster.links[self._random.choice([name for name in PODS if name in GUARDS])].list_hosts()
        server = max(self._cluster.servers, key=lambda server: server.host in hosts)
        return self._stop(kind, [server], number, dict.fromkeys(PROXIES, Effect.DELAYED))

    def silent_server(self):
        return self._stop_server("silent_server", signal.SIGSTOP)

    def killed_server(self):
        return self._stop_server("killed_server", signal.SIGKILL)

    def server_outage(self):
        number = self._random.choice((signal.SIGSTOP, signal.SIGKILL))
        return self._stop("server_outage", self._cluster.servers, number, dict.fromkeys(PROXIES, Effect.DELAYED))

    def agent_outage(self):
        number = self._random.choice((signal.SIGSTOP, signal.SIGKILL))
        return self._stop("agent_outage", [self._cluster.agent], number, dict.fromkeys(LOCAL, Effect.CUT_OFF))

    def agent_restart(self):
        number = self._random.choice((signal.SIGTERM, signal.SIGKILL))
        fault = self._stop("agent_restart", [self._cluster.agent], number, dict.fromkeys(LOCAL, Effect.DELAYED))
        return fault._replace(begin=lambda: (fault.begin(), fault.end()), end=bool)
