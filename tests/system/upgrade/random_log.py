"""Random commands as leaders of released versions wrote them, about few names, so that many contradict each other.

Each release's results for some logs are kept in `logs/`; later versions must match them (`test_same_log.py`):

    python -m tests.system.upgrade.random_log RELEASE CHECKOUT
"""

import gzip
import os
import random
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgpack

from mesh.entries.validation import normalize_entry
from model.commands import CommandType, encode_command
from model.errors import RpcError
from model.go.weak_decode import decode_weakly
from model.structs.catalog import ConnectProxyConfig, NodeService, ServiceRef, Weights
from model.structs.catalog_rpc import DeregisterRequest, RegisterRequest
from model.structs.config_rpc import CONFIG_ENTRY_KINDS, ConfigEntryRequest
from model.structs.intentions import IntentionMutation, IntentionRequest, SourceIntention
from model.structs.operator import SystemMetadataEntry, SystemMetadataRequest
from server.endpoints.discovery.registration import prepare_registration
from tests.system.upgrade.releases import RELEASES

LOGS = Path(__file__).with_name("logs")
KEPT = 60
"""Logs that are kept of each release."""
NAMES = ("a", "B", "b", "c", "d")
PROTOCOLS = ("", "tcp", "http", "http", "grpc")
COMMANDS = 80
VERSIONS = dict.fromkeys(RELEASES, "1.16.4") | {"69b4e61": "1.14.0"}
"""The version that the servers of each release report."""


def random_entry(dice: random.Random, release: str) -> dict[str, Any]:
    """An entry about few services."""
    name, other, protocol = dice.choice(NAMES), dice.choice(NAMES), dice.choice(PROTOCOLS)
    permissions = [{"Action": "allow", "HTTP": {"PathPrefix": "/"}}]
    subset = dice.choice(("", "v1"))
    found: list[dict[str, Any]] = [
        {"Kind": "service-defaults", "Name": name, "Protocol": protocol},
        {"Kind": "service-defaults", "Name": name, "Protocol": protocol},
        {"Kind": "service-defaults", "Name": name, "ExternalSNI": "x"},
        {"Kind": "service-router", "Name": name, "Routes": [{"Destination": {"Service": other}}]},
        {"Kind": "service-splitter", "Name": name, "Splits": [{"Weight": 100, "Service": other}]},
        {"Kind": "service-splitter", "Name": name, "Splits": [{"Weight": 50, "Service": other}, {"Weight": 50}]},
        {"Kind": "service-resolver", "Name": name, "Redirect": {"Service": other, "ServiceSubset": subset}},
        {"Kind": "service-resolver", "Name": name, "Failover": {"*": {"Service": other}}},
        {"Kind": "service-resolver", "Name": name, "Subsets": {"v1": {}}, "DefaultSubset": subset},
        {"Kind": "service-intentions", "Name": name, "Sources": [{"Name": other, "Permissions": permissions}]},
        {"Kind": "service-intentions", "Name": name, "Sources": [{"Name": other, "Action": "deny"}]},
        {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": protocol, "x": dice.randrange(3)}},
        {"Kind": "ingress-gateway", "Name": "in", "Listeners": [{"Port": 80, "Services": [{"Name": name}]}]},
        {"Kind": "terminating-gateway", "Name": "out", "Services": [{"Name": name}, {"Name": "*"}]},
        {"Kind": "terminating-gateway", "Name": "out", "Services": [{"Name": other}]},
    ]
    if release != "69b4e61":
        found += [
            {"Kind": "service-defaults", "Name": name, "Ports": [{"Name": "x", "Protocol": protocol}]},
            {"Kind": "service-resolver", "Name": name, "Redirect": {"Service": other, "Peer": "east"}},
            {"Kind": "service-defaults", "Name": name, "MutualTLSMode": "permissive"},
            {"Kind": "mesh", "AllowEnablingPermissiveMutualTLS": dice.random() < 0.5},
        ]
    return dice.choice(found)


def entry_of(raw: dict[str, Any]) -> Any:
    """The entry in its stored form. Raises RpcError."""
    cls = CONFIG_ENTRY_KINDS[raw["Kind"]]
    return normalize_entry(decode_weakly(cls, raw, ignored=frozenset(("kind", "name")) - set(cls.__struct_fields__)))


def _intention(dice: random.Random) -> IntentionRequest:
    source = SourceIntention(name=dice.choice(NAMES), action=dice.choice(("allow", "deny", "")), type="consul")
    names = {"destination": ServiceRef(name=dice.choice(NAMES)), "source": ServiceRef(name=source.name)}
    op = dice.choice(("upsert", "upsert", "delete"))
    return IntentionRequest(op=op, datacenter="dc1", mutation=IntentionMutation(value=source, **names))


def _server(node: str, version: str) -> bytes:
    service = NodeService(id="consul", service="consul", port=8300, meta={"version": version}, weights=Weights(1, 1))
    return encode_command(CommandType.REGISTER, RegisterRequest(node=node, address="10.0.0.9", service=service))


def random_log(seed: int, release: str) -> Iterator[bytes]:
    """Commands as a leader of a release writes them, without those that it would reject beforehand."""
    dice, written = random.Random(seed), []
    for key in ("virtual-ips", "virtual-ips-term-gateway"):
        marker = SystemMetadataRequest(op="upsert", entry=SystemMetadataEntry(key=key, value="true"))
        yield encode_command(CommandType.SYSTEM_METADATA, marker)
    registered_at = dice.choice((0, 0, 5))  # Entries of the servers' files may come first.
    for number in range(COMMANDS):
        if number == registered_at:
            yield _server("s1", VERSIONS[release])
        what, name, node = dice.random(), dice.choice(NAMES), dice.choice(("n1", "n2"))
        if number < registered_at:
            entry = entry_of({"Kind": "service-defaults", "Name": name, "Protocol": "http"})
            yield encode_command(
                CommandType.CONFIG_ENTRY, ConfigEntryRequest(op="upsert", datacenter="dc1", entry=entry)
            )
            continue
        if what < 0.5:
            try:
                entry = entry_of(random_entry(dice, release))
            except RpcError:
                continue
            written.append(entry)
            yield encode_command(
                CommandType.CONFIG_ENTRY, ConfigEntryRequest(op="upsert", datacenter="dc1", entry=entry)
            )
        elif what < 0.65 and written:
            gone = ConfigEntryRequest(op="delete", datacenter="dc1", entry=dice.choice(written))
            yield encode_command(CommandType.CONFIG_ENTRY, gone)
        elif what < 0.7 and release != "69b4e61":
            yield encode_command(CommandType.INTENTION, _intention(dice))
        elif what < 0.9:
            proxy = ConnectProxyConfig(destination_service_name=name)
            service = dice.choice(
                (
                    NodeService(id=name, service=name, port=80),
                    NodeService(id=f"{name}-p", service=f"{name}-p", kind="connect-proxy", port=81, proxy=proxy),
                    NodeService(id="out", service="out", kind="terminating-gateway", port=82),
                )
            )
            row = prepare_registration(RegisterRequest(node=node, address="10.0.0.1", service=service), "dc1")
            yield encode_command(CommandType.REGISTER, row)
        else:
            service_id = dice.choice((name, f"{name}-p", "out", ""))
            yield encode_command(CommandType.DEREGISTER, DeregisterRequest(node=node, service_id=service_id))


def replayed(checkout: Path, logs: list[list[bytes]]) -> list[tuple[list[int], bytes]]:
    """The result of replaying each log with a checkout; see `replay.py`."""
    done = subprocess.run(
        [sys.executable, "-P", str(Path(__file__).with_name("replay.py"))],
        input=msgpack.packb(logs),
        env={**os.environ, "PYTHONPATH": str(checkout)},
        stdout=subprocess.PIPE,
        timeout=3600,
        check=True,
    )
    return [(refused, state) for refused, state in msgpack.unpackb(done.stdout)]


def main() -> None:
    """Save a release's results for random logs."""
    release, checkout = sys.argv[1:]
    logs = [list(random_log(seed, release)) for seed in range(KEPT)]
    rows = [(log, *made) for log, made in zip(logs, replayed(Path(checkout), logs), strict=True)]
    LOGS.mkdir(exist_ok=True)
    (LOGS / f"{release}.msgpack.gz").write_bytes(gzip.compress(msgpack.packb(rows), mtime=0))


if __name__ == "__main__":
    main()
