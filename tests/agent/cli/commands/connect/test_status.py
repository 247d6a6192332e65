"""`connect status -wait`, with the listings that a leader sends."""

from types import SimpleNamespace

from agent.cli.commands.connect import status

DIVERTED = {"State": "behind", "AdmitsDenied": False, "IsDiverted": True}
FLAGS = {"timeout": 60_000_000_000, "skip-disconnected": False, "format": "json"}


def list_requested_indexes(monkeypatch, *rows_by_request):
    monkeypatch.setattr(status, "POLL_INTERVAL", 0.0)
    requested = []

    def call(method, path, params):
        requested.append(params.get("min-index"))
        index = params.get("min-index") or 10 * len(requested)
        return {"Proxies": rows_by_request[len(requested) - 1], "Total": 2, "Index": index, "IsFiltered": False}

    assert status._wait(SimpleNamespace(call=call, namespace=""), FLAGS, {"service": ""}) == 0
    return requested


def test_waiting_keeps_to_the_first_index(monkeypatch):
    behind = {**DIVERTED, "IsDiverted": False}
    assert list_requested_indexes(monkeypatch, [behind], [behind], []) == [None, 10, 10]


def test_after_a_recovery_it_also_waits_until_callers_have_seen_the_check_go(monkeypatch):
    caller = {**DIVERTED, "IsDiverted": False}
    assert list_requested_indexes(monkeypatch, [DIVERTED], [], [caller], []) == [None, 10, None, 30]
