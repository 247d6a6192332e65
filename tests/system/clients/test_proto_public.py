"""The messages by which the gRPC recordings are replayed have the field numbers of Consul's published definitions."""

import re
from pathlib import Path

import pytest

from tests.support.tools import need_program
from tests.system.clients.fetch import fetch, run
from tests.system.clients.go_build import ENVIRONMENT
from tests.system.conformance.dataplane.messages import FIELDS

MODULE = "github.com/hashicorp/consul/proto-public"
PINNED_IN = Path(__file__).with_name("connection_manager")
PUBLISHED_NAMES = {
    "Feature": "DataplaneFeatureSupport",
    "Features": "GetSupportedDataplaneFeaturesResponse",
    "BootstrapRequest": "GetEnvoyBootstrapParamsRequest",
    "Bootstrap": "GetEnvoyBootstrapParamsResponse",
    "ServersRequest": "WatchServersRequest",
    "Servers": "WatchServersResponse",
    "Query": "QueryRequest",
    "Root": "CARoot",
    "Roots": "WatchRootsResponse",
    "Signed": "SignResponse",
}
RETIRED = {"Bootstrap": {"kind=1", "node_id=7", "identity=10"}}
"""Fields that only other versions of the module have."""


@pytest.mark.timeout(1000)
def test_field_numbers_are_the_published_ones() -> None:
    go = need_program("go")
    fetch((go, "mod", "download", MODULE), PINNED_IN, **ENVIRONMENT)
    listed = run((go, "list", "-m", "-f", "{{.Dir}}", MODULE), PINNED_IN, ENVIRONMENT, 120)
    packages = ("pbacl", "pbconnectca", "pbdataplane", "pbdns", "pbserverdiscovery")
    files = [file for package in packages for file in Path(listed.stdout.strip(), package).glob("*.proto")]
    text = re.sub(r"//.*", "", "".join(file.read_text() for file in files))
    bodies = dict(re.findall(r"^message (\w+) \{\n(.*?)^\}", text, re.MULTILINE | re.DOTALL))
    for name in FIELDS.keys() - {"Empty"}:
        body = bodies[PUBLISHED_NAMES.get(name, name)]
        published = {f"{field}={number}" for field, number in re.findall(r"(\w+) = (\d+)", body)}
        assert set(re.findall(r"\w+=\d+", FIELDS[name])) - RETIRED.get(name, set()) <= published, name
