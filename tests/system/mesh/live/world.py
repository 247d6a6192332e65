"""A minimal model of what a mesh should do: the oracle for random changes.

A `World` holds what was written: instances with their health, and configuration entries. `answers` returns who may
respond to a request from its caller: `shop`, through its sidecar, or an outside client, through the API gateway `gate`.
The model is independent of lictor's implementation.
"""

from __future__ import annotations

import copy
import random
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

NEAR = {"web1": ("web", "1"), "web2": ("web", "2"), "alt1": ("alt", "1")}
"""Each instance's service and version, by the name that it responds with."""
ELSEWHERE = {"web-dc2": ("web", "1"), "east": ("web", "")}
"""The same in another datacenter, and in the cluster of a peer."""
INSTANCES = NEAR | ELSEWHERE | {"outside": ("old", "")}
"""Also includes an instance without a proxy, behind a terminating gateway."""
CALLERS = ("shop", "gate")
BEARERS = ("", "forger", "member", "admin")
"""The token that a caller sends: none, a forged one, or one with that role."""
PATHS = ("/", "/alt", "/new", "/admin")
NOBODY, DENIED, NO_ROUTE = "503", "403", "404"
NAMES = {"http-route": "all", "terminating-gateway": "exit"}
"""The names of entries that are not about `web`."""
Entry = dict[str, Any]
GATE = {"Parents": [{"Name": "gate"}]}
EVERYTHING: Entry = {"Kind": "http-route", "Name": "all", **GATE, "Rules": [{"Services": [{"Name": "web"}]}]}
"""The gateway's initial routes; it always has some."""


@dataclass
class World:
    """`health` has the instances that are there; `entries` are found by kind, all but defaults being about `web`."""

    health: dict[str, str] = field(default_factory=dict)
    entries: dict[str, Entry] = field(default_factory=dict)
    caller: str = "shop"
    bearer: str = ""

    def copy(self) -> World:
        """Return a copy of the current state."""
        return copy.deepcopy(self)

    def restore(self, earlier: World) -> None:
        """Restore this datacenter to an earlier state; other clusters are unaffected."""
        far = {name: health for name, health in self.health.items() if name in ELSEWHERE}
        self.health, self.entries = earlier.health | far, copy.deepcopy(earlier.entries)

    def answers(self, path: str) -> set[str]:
        """Who may answer a request for a path: names of instances, or a status."""
        if self.caller == "gate":
            return self._judged(self._through_gateway(path), path)
        for route in self.entries.get("service-router", {}).get("Routes", ()):
            if path.startswith(route["Match"]["HTTP"]["PathPrefix"]):
                wanted = route["Destination"]
                if wanted.get("ServiceSubset"):
                    return self._judged(self._reached(wanted["Service"], wanted["ServiceSubset"]), path)
                return self._judged(self._shared(wanted["Service"]), path)
        return self._judged(self._shared("web"), path)

    def direct_answers(self, instance: str, path: str) -> set[str]:
        """The same for a caller that dials an instance itself."""
        return self._judged({instance}, path)

    def _through_gateway(self, path: str) -> set[str]:
        """A gateway has routes of its own."""
        for rule in self.entries.get("http-route", EVERYTHING)["Rules"]:
            prefixes = [match["Path"]["Value"] for match in rule.get("Matches", ())] or ["/"]
            if any(path.startswith(prefix) for prefix in prefixes):
                return set().union(*(self._shared(one["Name"]) for one in rule["Services"]))
        return {NO_ROUTE}

    def _shared(self, service: str) -> set[str]:
        """Through the splitter, where there is one."""
        splitter = self.entries.get("service-splitter") if service == "web" else None
        if splitter is None:
            return self._reached(service, "")
        shares = [one for one in splitter["Splits"] if one["Weight"]]
        return set().union(*(self._reached(one.get("Service", "web"), one.get("ServiceSubset", "")) for one in shares))

    def _reached(self, service: str, subset: str) -> set[str]:
        resolver = self.entries.get("service-resolver", {}) if service == "web" else {}
        subset = subset or resolver.get("DefaultSubset", "")
        if "Redirect" in resolver:
            return self._healthy(resolver["Redirect"], "") or {NOBODY}
        found = self._healthy({"Service": service}, subset)
        failover = resolver.get("Failover", {}).get("*")
        for target in failover.get("Targets", [failover]) if failover else ():
            found = found or self._healthy(target, subset)
        return found or {NOBODY}

    def _healthy(self, target: Entry, subset: str) -> set[str]:
        """The instances of a target; subsets belong to `web` and do not apply to peers."""
        service = target.get("Service", "web")
        place = "east" if "Peer" in target else "web-dc2" if "Datacenter" in target else ""
        version = subset.removeprefix("v") if service == "web" and place != "east" else ""
        found = {
            name
            for name, health in self.health.items()
            if (health != "critical" or name == "outside")  # A terminating gateway has no other instance to call.
            and INSTANCES[name][0] == service
            and version in ("", INSTANCES[name][1])
            and (name == place if place else name not in ELSEWHERE)
        }
        if service == "old" and "terminating-gateway" not in self.entries:
            return set()
        return found

    def _judged(self, reached: set[str], path: str) -> set[str]:
        """Apply the intentions of web; other services are open to all, and a peer has its own intentions."""
        intentions = self.entries.get("service-intentions")
        if intentions is None or intentions["Sources"][0]["Name"] not in (self.caller, "*"):
            return reached
        source = intentions["Sources"][0]
        denied = (
            source.get("Action") == "deny"
            or ("JWT" in intentions and self.bearer not in _welcome(intentions["JWT"]))
            or ("Permissions" in source and path.startswith(source["Permissions"][0]["HTTP"]["PathPrefix"]))
        )
        return {DENIED if denied and name.startswith("web") else name for name in reached}


def _welcome(needed: Entry) -> tuple[str, ...]:
    """The bearers whose tokens are accepted."""
    return ("admin",) if "VerifyClaims" in needed["Providers"][0] else ("member", "admin")


def random_entry(chance: random.Random, far: bool) -> Entry:
    """Return an entry; some conflict with others, and must then be rejected without any effect.

    `far`: whether there are instances besides those of `NEAR`.
    """
    subsets = {"v1": {"Filter": "Service.Meta.version == 1"}, "v2": {"Filter": "Service.Meta.version == 2"}}
    either, caller = chance.choice(("v1", "v2")), chance.choice((*CALLERS, "*"))
    targets = [{"Service": "alt"}]
    if far:
        elsewhere = [{"Datacenter": "dc2"}, {"Service": "web", "Peer": "east"}, {"Service": "old"}]
        targets = chance.sample(elsewhere, chance.randint(1, 3)) + targets * chance.randint(0, 1)
    failover = {"Failover": {"*": {"Service": "alt"} if len(targets) == 1 and not far else {"Targets": targets}}}
    needed = chance.choice(({}, {"VerifyClaims": [{"Path": ["role"], "Value": "admin"}]}))
    kinds: dict[str, list[Callable[[], Entry]]] = {
        "service-resolver": [
            lambda: {"Subsets": subsets},
            lambda: {"Subsets": subsets, "DefaultSubset": either},
            lambda: {"Subsets": subsets, **failover},
            lambda: {"Subsets": subsets, "DefaultSubset": either, **failover},
            lambda: {"Redirect": targets[0]},
        ],
        "service-splitter": [
            lambda: {"Splits": [{"Weight": 50, "ServiceSubset": "v1"}, {"Weight": 50, "ServiceSubset": "v2"}]},
            lambda: {"Splits": [{"Weight": 100, "ServiceSubset": either}, {"Weight": 0, "Service": "alt"}]},
            lambda: {"Splits": [{"Weight": 50}, {"Weight": 50, "Service": "alt"}]},
        ],
        "service-router": [
            lambda: {"Routes": [_route("/alt", Service="alt"), _route("/new", Service="web", ServiceSubset=either)]},
            lambda: {"Routes": [_route("/alt", Service="alt")]},
        ],
        "service-intentions": [
            lambda: {"Sources": [{"Name": caller, "Action": chance.choice(("allow", "deny"))}]},
            lambda: {
                "Sources": [{"Name": caller, "Permissions": [_permission("deny", "/admin"), _permission("allow", "/")]}]
            },
            lambda: {
                "Sources": [{"Name": caller, "Action": "allow"}],
                "JWT": {"Providers": [{"Name": "issuer", **needed}]},
            },
        ],
        "http-route": [
            lambda: {**GATE, "Rules": [_rule("/alt", "alt"), _rule("/", "web")]},
            lambda: {**GATE, "Rules": [_rule("/new", "web"), _rule("/admin", "web", "alt")]},
            lambda: {**GATE, "Rules": [_rule("/", "web", "alt")]},
        ],
    }
    if far:
        kinds["terminating-gateway"] = [lambda: {"Services": [{"Name": "old"}]}]
    kind = chance.choice(sorted(kinds))
    return {"Kind": kind, "Name": NAMES.get(kind, "web"), **chance.choice(kinds[kind])()}


def _route(prefix: str, **destination: str) -> Entry:
    return {"Match": {"HTTP": {"PathPrefix": prefix}}, "Destination": destination}


def _permission(action: str, prefix: str) -> Entry:
    return {"Action": action, "HTTP": {"PathPrefix": prefix}}


def _rule(prefix: str, *services: str) -> Entry:
    return {
        "Matches": [{"Path": {"Match": "prefix", "Value": prefix}}],
        "Services": [{"Name": name} for name in services],
    }
