"""The files of registrations have the names and contents that Consul uses."""

import hashlib
import json
import time
from pathlib import Path
from typing import Any

import pytest

from agent.services.file_updates import apply_updates
from agent.services.registration_store import RegistrationStore
from model.scoped_ids import ScopedID
from model.structs.catalog import CheckType, HealthCheck

CHECK = {
    "Check": {
        "Node": "client",
        "CheckID": "service:web",
        "Name": "t",
        "Status": "critical",
        "Notes": "",
        "Output": "",
        "ServiceID": "web",
        "ServiceName": "web",
        "ServiceTags": None,
        "Type": "ttl",
        "Interval": "",
        "Timeout": "",
        "ExposedPort": 0,
        "Definition": {},
        "CreateIndex": 0,
        "ModifyIndex": 0,
    },
    "ChkType": {"CheckID": "", "Name": "t", "ScriptArgs": None, "Interval": 0, "TTL": 600000000000, "Header": None},
    "Token": "secret",
    "Source": "remote",
}
"""As Consul's agents write it."""


@pytest.mark.parametrize("hashed", [hashlib.sha256, hashlib.md5])  # MD5 up to Consul 1.10.
def test_files_left_by_a_consul_agent_are_loaded_and_can_be_removed(tmp_path: Path, hashed: Any) -> None:
    state = {"CheckID": "service:web", "Output": "fine", "Status": "passing", "Expires": time.time() + 600}
    service = {"Service": {"ID": "web", "Service": "web", "Port": 80}, "Token": "", "Source": "remote"}
    for kind, identifier, body in (
        ("services", "web", service),
        ("checks", "service:web", CHECK),
        ("checks/state", "service:web", state),
    ):
        (tmp_path / kind).mkdir(parents=True, exist_ok=True)
        (tmp_path / kind / hashed(identifier.encode()).hexdigest()).write_text(json.dumps(body))
    kept = RegistrationStore(tmp_path)
    assert [one.port for one, *_ in kept.load_services()] == [80]
    [(check, definition, token)] = kept.load_checks()
    assert (check.check_id, token) == ("service:web", "secret")
    assert definition is not None
    assert definition.ttl == 600 * 10**9
    held = kept.load_state(ScopedID("service:web"))
    assert held is not None
    assert (held.status, held.output) == ("passing", "fine")
    kept.discard("services", ScopedID("web"))
    kept.discard("checks", ScopedID("service:web"))
    assert not kept.load_services()
    assert not kept.load_checks()


def test_a_check_is_stored_in_consuls_format(tmp_path: Path) -> None:
    kept = RegistrationStore(tmp_path)
    apply_updates(
        [
            kept.encode_check(
                HealthCheck(check_id="c", name="c"), CheckType(tcp="127.0.0.1:80", interval=10**10), "secret"
            )
        ]
    )
    [file] = (tmp_path / "checks").iterdir()
    said = json.loads(file.read_bytes())
    assert (said["Source"], said["Token"], said["Check"]["CheckID"]) == ("remote", "secret", "c")
    assert (said["ChkType"]["TCP"], said["ChkType"]["Interval"]) == ("127.0.0.1:80", "10s")
    kept.write_state(ScopedID("c"), "passing", "", 2.5)
    [file] = (tmp_path / "checks" / "state").iterdir()
    assert isinstance(json.loads(file.read_bytes())["Expires"], int)  # Anything else is dropped by Consul.


def test_a_service_file_that_predates_tokens_is_loaded(tmp_path: Path) -> None:
    (tmp_path / "services").mkdir()
    body = {"ID": "web-1", "Service": "web", "Port": 80, "Meta": {"a": "b"}, "Kind": "", "Proxy": {}, "Connect": {}}
    (tmp_path / "services" / hashlib.sha256(b"web-1").hexdigest()).write_text(json.dumps(body))
    kept = RegistrationStore(tmp_path)
    [(found, token, _)] = kept.load_services()
    assert (found.id, found.service, found.port, found.meta, token) == ("web-1", "web", 80, {"a": "b"}, "")
    kept.discard("services", ScopedID("web-1"))
    assert not kept.load_services()


def test_check_definitions_are_stored_where_the_first_release_reads_them(tmp_path: Path) -> None:
    apply_updates(
        [RegistrationStore(tmp_path).encode_check(HealthCheck(check_id="c", name="c"), CheckType(ttl=10**10))]
    )
    [file] = (tmp_path / "checks").iterdir()
    said = json.loads(file.read_bytes())
    assert said["Definition"] == said["ChkType"]
    assert said["Definition"]["TTL"] == "10s"
