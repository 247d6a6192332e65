"""Writes down what a release keeps on disk, for every later one to read: `python -m tests.system.upgrade.state COMMIT`.

It is run once for each release, and what it makes is committed: `states/COMMIT.tar.gz` with the data directories of a
cluster, a snapshot of it, and what it answered. Then `test_reading_older_states.py` reads it for ever. If a release
stores a new kind of data, first add requests for it to `contents.yaml`.
"""

import json
import sys
import tarfile
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml

from mesh.identity.agent_ca import CertificateSpec
from tests.support.certificates import Authority
from tests.support.process import Agent
from tests.system.upgrade.releases import checkout, program
from tests.system.upgrade.stored_data import NAMES, TOKEN, agent_of, answer, ask, running

STATES = Path(__file__).with_name("states")
CONTENTS = Path(__file__).with_name("contents.yaml")
_OFTEN = {"raft_snapshot_threshold": 60, "raft_snapshot_interval": "1s", "raft_trailing_logs": 5}
"""Settings for one server, so that its state is a snapshot plus later entries; the others have only a log."""
_KINDS = (
    *("proxy-defaults", "mesh", "service-defaults", "service-resolver", "service-splitter", "service-router"),
    *("ingress-gateway", "terminating-gateway", "exported-services", "service-intentions"),
    *("jwt-provider", "api-gateway", "bound-api-gateway", "http-route", "tcp-route", "inline-certificate"),
    *("file-system-certificate", "rate-limit", "sameness-group", "workload-policy", "trust-domain"),
)
_READS = (
    *("kv/?recurse", "kv/?keys&separator=/", "kv/app/bytes?raw", "catalog/nodes", "catalog/services", "session/list"),
    *("health/state/any", "query", "connect/ca/roots", "connect/ca/configuration", "connect/intentions"),
    *("connect/intentions/check?source=web&destination=db", "connect/intentions/check?source=legacy&destination=db"),
    *("connect/intentions/check?source=a&destination=b", "connect/intentions/match?by=destination&name=api"),
    *("acl/tokens", "acl/policies", "acl/roles", "acl/auth-methods", "acl/binding-rules", "operator/keyring"),
    *("config-documents", "operator/features", "operator/retention", "kv-history/app/?recurse"),
    *("operator/autopilot/configuration", "catalog/nodes?filter=Meta.rack==r4", "health/service/api?passing"),
    *("connect/oidc/keys", "connect/oidc/.well-known/openid-configuration"),
)
_IN_NAMESPACE = (
    *("kv/app/greeting", "kv/app/lock", "session/list", "catalog/services", "health/service/web", "acl/tokens"),
    *("acl/policies", "acl/roles", "config/service-defaults", "config/service-intentions", "discovery-chain/web"),
)
_STALE = ("kv/?recurse", "catalog/services", "health/state/any", "config/service-intentions", "acl/tokens", "query")
_NAMED = (
    *("web.connect.consul SRV", "api.service.consul SRV", "primary.db.service.consul SRV", "outside.node.consul A"),
    *("web.ingress.consul A", "consul.service.consul A", "web.virtual.consul A", "api.virtual.consul A"),
    *("5.92.77.127.in-addr.arpa PTR", "web.service.team.ns.consul SRV"),
)


def questions(agents: dict[str, Agent]) -> Iterator[str]:
    """All queries to send to a filled cluster."""
    first = agents["s1"]
    for path in (*_READS, *(f"config/{kind}" for kind in _KINDS)):
        yield f"s1 {path}"
    for path in _IN_NAMESPACE:
        yield f"s1 {path}?ns=team"
    yield from ("s1 namespaces", "s3 kv/?recurse&ns=team&stale", "c1 agent/services?ns=team", "c1 agent/checks?ns=team")
    for service in ask(first, "GET", "catalog/services"):
        for family in ("health/service", "health/connect", "catalog/gateway-services", "discovery-chain"):
            yield f"s1 {family}/{service}"
    for node in ("c1", "outside", "n3", "by-txn"):
        for family in ("catalog/node-services", "health/node", "session/node"):
            yield f"s1 {family}/{node}"
    for token in ask(first, "GET", "acl/tokens"):
        yield f"s1 acl/token/{token['AccessorID']}?expanded=true"
    for who in ("reader", "only", "nobody"):
        for path in ("kv/?keys", "catalog/services", "connect/intentions", "session/list", "config/service-defaults"):
            yield f"s1 {path} as {who}"
    for name in NAMES[:3]:
        for path in _STALE:
            yield f"{name} {path}?stale".replace("?recurse?", "?recurse&")
    for name in NAMES:
        for path in ("agent/services", "agent/checks"):
            yield f"{name} {path}"
    for name in _NAMED:
        yield f"c1 DNS {name}"


def filled(value: Any, known: dict[str, str]) -> Any:
    """Return a value with each name in braces replaced from `known`."""
    if isinstance(value, str):
        for name, text in known.items():
            value = value.replace(f"{{{name}}}", text)
        return value
    if isinstance(value, dict):
        return {key: filled(one, known) for key, one in value.items()}
    return [filled(one, known) for one in value] if isinstance(value, list) else value


def fill(agents: dict[str, Agent], known: dict[str, str]) -> None:
    """Make the requests of `contents.yaml`."""
    for step in yaml.safe_load(CONTENTS.read_text()):
        agent, body = agents[step.pop("at", "s1")], filled(step.pop("body", None), known)
        [(method, path)] = step.items()
        raw = body.encode() if isinstance(body, str) else body
        said = agent.until(lambda: (ask(agent, method, filled(path, known), raw),))[0]  # noqa: B023
        if path == "session/create":
            known[body["Name"]] = said["ID"]


def main(commit: str) -> None:
    """Write the state of a release down."""
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(temporary)
        authority = Authority(folder / "tls", "consul-agent-ca")
        for kind in ("server", "client"):
            authority.files(f"dc1-{kind}-consul-0", CertificateSpec(kind))
        files = {"ca": "consul-agent-ca", "certificate": "dc1-client-consul-0", "key": "dc1-client-consul-0-key"}
        known = {name: (folder / f"tls/{file}.pem").read_text() for name, file in files.items()}
        agents = {name: agent_of(folder, name, **(_OFTEN if name == "s3" else {})) for name in NAMES}
        for agent in agents.values():
            agent.program = program(checkout(commit))
        with running(agents):
            fill(agents, known)
            time.sleep(2)  # The leader writes what follows from some entries, such as the status of routes.
            (folder / "cluster.snap").write_bytes(agents["s1"].request("GET", f"/v1/snapshot?token={TOKEN}")[1])
            ask(agents["s1"], "PUT", "kv/app/later", b"in the log")
            agents["s3"].until(lambda: list((folder / "s3/data/raft/snapshots").iterdir()))
            answers = {}
            for question in questions(agents):
                try:
                    answers[question] = answer(agents, question)
                except AssertionError as error:
                    print(f"not kept: {error}")
            (folder / "answers.json").write_text(json.dumps(answers))
            codes = [agents[name].stop() for name in reversed(NAMES)]
        if any(codes):
            sys.exit(f"the agents ended with {codes}")
        STATES.mkdir(exist_ok=True)
        with tarfile.open(STATES / f"{commit}.tar.gz", "w:gz") as archive:
            for name in (*(f"{name}/data" for name in NAMES), "tls", "cluster.snap", "answers.json"):
                archive.add(folder / name, name)


if __name__ == "__main__":
    main(*sys.argv[1:])
