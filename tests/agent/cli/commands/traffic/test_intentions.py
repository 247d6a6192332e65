"""`intention suggest`, `intention dry-run` and -dry-run, against an API with fixed responses."""

import json
from pathlib import Path
from typing import Any

from model.parsers.hcl import parse_hcl
from tests.agent.cli.commands.traffic.fake_api import FakeApi, pair, service

SUGGESTED, DRY_RUN = "/v1/traffic/suggested-intentions", "/v1/traffic/dry-run"
DENIED = [{**pair("web", "api", requests=7), "Verdict": "denied", "Reason": "No intention would match."}]


def suggestion(name: str, **fields: Any) -> dict[str, Any]:
    entry = {"Kind": "service-intentions", "Name": name, "Sources": [{"Name": name, "Action": "allow"}], **fields}
    return {"Entry": entry, "Calls": [{**pair(name, name, requests=1), "Verdict": "added"}]}


def test_any_name_stays_text_in_a_file_of_its_own(api: FakeApi, tmp_path: Path) -> None:
    names = ["api", "API", "../up", ".hidden", "a.b", '${"}\\', 'x"\nKind = "mesh', "é\u202e\U000e0001", "n" * 400]
    api.responses[SUGGESTED] = [*map(suggestion, names), suggestion("b", Namespace="a", Meta={"a b": "${"})]
    assert api.run("intention", "suggest", f"-output-dir={tmp_path}/out").code == 0
    files = [path for path in tmp_path.rglob("*") if path.is_file()]
    assert {path.parent for path in files} == {tmp_path / "out"} and not any(path.name[0] == "." for path in files)
    assert len({path.name.lower() for path in files}) == 10
    entries = [parse_hcl(path.read_text()) for path in files]
    assert all(item["Entry"] in entries for item in api.responses[SUGGESTED])


def test_existing_files_are_replaced_only_with_force(api: FakeApi, tmp_path: Path) -> None:
    api.responses[SUGGESTED] = [suggestion("a"), suggestion("b")]
    (tmp_path / "b.json").write_text("mine")
    words = "intention", "suggest", "-format=json", f"-output-dir={tmp_path}"
    assert "-force replaces it" in api.run(*words).err
    assert [path.read_text() for path in tmp_path.iterdir()] == ["mine"]
    assert api.run(*words, "-force").code == 0
    assert json.loads((tmp_path / "b.json").read_text()) == suggestion("b")["Entry"]


def test_a_dry_run_writes_nothing_and_names_the_gaps(api: FakeApi) -> None:
    api.responses |= {DRY_RUN: DENIED, "/v1/traffic/services": [service("db", "n1")]}
    result = api.run("intention", "create", "-deny", "-dry-run", "web", "api")
    assert result.code == 2 and "web     api          7 requests  denied   No intention" in result.out
    assert "db (db-proxy on n1)" in result.err
    assert all("/v1/traffic/" in line for line, _ in api.requests)
    api.responses |= {DRY_RUN: [], "/v1/connect/intentions": []}
    assert api.run("intention", "dry-run")[:2] == (0, "None of the calls observed in the last 24h would be denied.\n")
    assert api.requests[-2][1] == {"Default": "deny"}


def test_a_dry_run_of_a_deletion_that_locks_out_shows_the_denied_calls(api: FakeApi) -> None:
    api.responses |= {DRY_RUN: DENIED, "/v1/traffic/services": [], "/v1/connect/intentions/exact": 404}
    api.responses["/v1/connect/intentions/check"] = {"Allowed": True, "Deletion": "lock-out"}
    assert api.run("intention", "delete", "-dry-run", "web", "api").code == 2
    assert api.requests[-2][1] == {
        "WriteIntentions": [{"Action": "deny", "SourceName": "web", "DestinationName": "api"}]
    }


def test_a_dry_run_of_an_entry_keeps_its_output_and_exit_code(api: FakeApi, tmp_path: Path) -> None:
    (path := tmp_path / "api.json").write_text(json.dumps(suggestion("api")["Entry"]))
    unchecked = api.run("config", "write", "-dry-run", path)
    assert "The observed calls were not checked" in unchecked.err
    api.responses[DRY_RUN] = DENIED
    result = api.run("config", "write", "-dry-run", path)
    assert result[:2] == (0, unchecked.out) and json.loads(result.out)[0]["Name"] == "api"
    assert "would be denied" in result.err


def test_a_denial_for_all_services_names_the_policies_that_come_first(api: FakeApi) -> None:
    api.responses["/v1/connect/intentions"] = {"ID": "a"}
    api.responses["/v1/config/workload-policy"] = 500
    assert "were not checked" in api.run("intention", "create", "-deny", "web", "*").err
    api.responses["/v1/config/workload-policy"] = []
    assert api.run("intention", "create", "-deny", "web", "*")[::2] == (0, "")
    policies = {"open": {"Action": "allow", "Rules": [{}]}, "nothing": {"Action": "allow"}, "mode": None}
    api.responses["/v1/config/workload-policy"] = [{"Name": name, "Authorization": x} for name, x in policies.items()]
    assert "may still let web call their services: open." in api.run("intention", "create", "-deny", "web", "*").err
    assert not api.run("intention", "create", "-deny", "web", "db").err
