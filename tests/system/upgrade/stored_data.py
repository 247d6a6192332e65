"""The cluster behind the saved states, the queries sent to it, and whether it answers as it did before.

Three servers and a client agent with TLS, access control that denies by default, and a gossip key. Their data names
their addresses, 127.77.91.1 to 4, so only one such cluster can run at a time.
"""

import json
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from dnslib import DNSRecord

from tests.support.process import Agent

NETWORK = "127.77.91"
NAMES = ("s1", "s2", "s3", "c1")
TOKEN = "b1d5a7a0-3f5e-4c8e-9a53-0d1c2b3a4f5e"
TOKENS = {
    "": TOKEN,
    "reader": "33333333-3333-3333-3333-333333333333",
    "only": "33333333-3333-3333-3333-333333333334",
    "nobody": "",
}
"""Tokens by caller."""
_OF_THE_MOMENT = frozenset(
    (
        *("ContentHash", "Hash", "IntermediateCerts", "ModifyIndex", "Output", "ResolvedByAgent", "Version"),
        *("build", "consul-version", "grpc_tls_port", "version"),
    )
)
"""Fields that need not stay as they were."""
_RUN_BY_AGENTS = frozenset(
    (
        *("alias", "disk", "h2", "os", "serfHealth", "service:web-1-sidecar-proxy:1", "service:web-1-sidecar-proxy:2"),
        *("service:web-1:3", "tcp", "udp", "web-http"),
    )
)
"""Checks whose status may change at any time."""
_NAMES = (
    *("Node", "Kind", "DestinationName", "SourceName", "SourcePeer", "AccessorID", "CheckID", "ServiceID", "ID", "Key"),
    *("Name", "ServiceName", "Gateway", "Service", "Datacenter", "WAN", "kid"),
)
"""Fields that identify an element of a list."""


def agent_of(folder: Path, name: str, **more: Any) -> Agent:
    """An agent of the cluster whose data is below a folder, and its certificates in `tls` there."""
    number = NAMES.index(name) + 1
    kind = "client" if name == "c1" else "server"
    files = {"ca_file": "consul-agent-ca", "cert_file": f"dc1-{kind}-consul-0", "key_file": f"dc1-{kind}-consul-0-key"}
    settings: dict[str, Any] = {
        "node_name": name,
        "data_dir": str(folder / name / "data"),
        "encrypt": "bGljdG9yIGtlZXBzIHdoYXQgaXQgd3JpdGVzIGRvd24=",
        "retry_join": [f"{NETWORK}.{server}" for server in (1, 2, 3)],
        "retry_interval": "300ms",
        "leave_on_terminate": False,
        "enable_script_checks": True,
        "acl": {
            "enabled": True,
            "default_policy": "deny",
            "enable_token_persistence": True,
            "tokens": {"initial_management": TOKEN, "agent": TOKEN},
        },
        "tls": {
            "defaults": {
                **{key: str(folder / "tls" / f"{file}.pem") for key, file in files.items()},
                "verify_incoming": True,
                "verify_outgoing": True,
            },
            "internal_rpc": {"verify_server_hostname": True},
        },
        "node_meta": {"rack": f"r{number}"},
        "performance": {"raft_multiplier": 1},
        "server_rejoin_age_max": "876000h",  # The data was written long ago.
        "ports": {"serf_lan": 8301, "serf_wan": 8302, "server": 8300},
    }
    if kind == "server":
        settings |= {"server": True, "bootstrap_expect": 3}
    return Agent(folder / name, [], {**settings, **more}, host=f"{NETWORK}.{number}")


@contextmanager
def running(agents: dict[str, Agent]) -> Iterator[None]:
    """Start agents and wait until they know each other; any that still run are killed at the end."""
    try:
        for agent in agents.values():
            agent.start()
        for agent in agents.values():
            agent.until(lambda agent=agent: len(ask(agent, "GET", "agent/members")) == len(agents))
            agent.until(lambda agent=agent: len(ask(agent, "GET", "catalog/nodes")) >= len(agents))
        yield
    finally:
        for agent in agents.values():
            if agent.process is not None:
                agent.stop(signal.SIGKILL)


def ask(agent: Agent, method: str, path: str, body: Any = None, who: str = "") -> Any:
    """One request that must succeed, with its answer."""
    token = f"{'&' if '?' in path else '?'}token={TOKENS[who]}" if TOKENS[who] and "token=" not in path else ""
    status, said = agent.request(method, f"/v1/{path}{token}", body)
    assert status == 200, f"{method} {path}: {status} {said[:300]!r}"
    try:
        return json.loads(said) if said.strip() else None
    except ValueError:
        return said.decode("latin-1")


def answer(agents: dict[str, Agent], question: str) -> Any:
    """Return a cluster's response to `AGENT PATH[ as WHO]` or `AGENT DNS NAME TYPE`."""
    name, _, path = question.partition(" ")
    if path.startswith("DNS "):
        _, asked, kind = path.split()
        packet = DNSRecord.question(asked, kind).send("127.0.0.1", agents[name].ports["dns"], tcp=True, timeout=60)
        return sorted(f"{row.ttl} {row.rdata}" for row in DNSRecord.parse(packet).rr)
    path, _, who = path.partition(" as ")
    return ask(agents[name], "GET", path, who=who)


def losses(before: Any, now: Any, where: str = "", is_key: bool = False) -> Iterator[str]:
    """Yield what is missing or changed in a response; new fields and elements are ignored.

    `is_key`: the indexes of keys must stay the same too, since locks depend on them.
    """
    if isinstance(before, dict) and isinstance(now, dict):
        runs = before.get("CheckID") in _RUN_BY_AGENTS
        for field, value in before.items():
            if (not is_key and (field in _OF_THE_MOMENT or field == "CreateIndex")) or (runs and field == "Status"):
                continue
            if value or now.get(field):
                yield from losses(value, now.get(field), f"{where}.{field}", is_key)
    elif isinstance(before, list) and isinstance(now, list):
        there: dict[str, list[Any]] = {}
        for one in now:
            there.setdefault(_name(one), []).append(one)
        for one in before:
            same = there.get(_name(one))
            if same:
                yield from losses(one, same.pop(0), f"{where}[{_name(one)}]", is_key)
            else:
                yield f"{where}: {json.dumps(one)[:200]} is gone"
    elif before != now:
        yield f"{where}: {json.dumps(before)[:150]} is {json.dumps(now)[:150]}"


def _name(one: Any) -> str:
    """The string that identifies an element of a list."""
    if not isinstance(one, dict):
        return json.dumps(one)
    return " ".join(_name(part) if isinstance(part, dict) else str(part) for key in _NAMES if (part := one.get(key)))
