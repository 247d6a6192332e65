"""`stat`, against an API with fixed statistics."""

import json

import pytest

from agent.cli.commands.traffic import stat
from tests.agent.cli.commands.traffic.fake_api import FakeApi, pair, service

PAIRS, SERVICES = "/v1/traffic/pairs", "/v1/traffic/services"


def test_http_and_tcp_calls_have_a_table_each(api: FakeApi) -> None:
    api.responses[PAIRS] = [
        pair("web", "api", subset="v2", requests=1200, errors=30, denied=6, p50=3.14, p95=12.9, p99=1250.0),
        pair("api", "db", destination_namespace="shop", connections=2, bytes_sent=1500, bytes_received=2_000_000),
        pair("cron", "api", source_peer="east", requests=100_000, errors=1),
    ]
    assert api.run("stat").out.splitlines() == [
        "Calls in the last 5m",
        "",
        "SOURCE            DESTINATION  SUBSET   RATE  REQUESTS  SUCCESS  ERRORS  DENIED    P50   P95   P99",
        "cron (peer east)  api          -       333/s    100000   99.99%       1       0      -     -     -",
        "web               api          v2      4.0/s      1200   97.00%      30       6  3.1ms  13ms  1.2s",
        "",
        "SOURCE  DESTINATION     RATE  CONNECTIONS  SUCCESS  ERRORS  DENIED    SENT  RECEIVED",
        "api     shop/db      <0.01/s            2  100.00%       0       0  1.5 kB    2.0 MB",
        "These rows count connections, and cannot see failed requests. If a service speaks HTTP, give it an Envoy,",
        "and register it with `lictor services register -protocol=http`, or set Protocol in its service-defaults.",
    ]


def test_a_service_whose_proxies_are_missing_has_no_figures(api: FakeApi) -> None:
    api.responses[SERVICES] = [service("api", "n1", "n2", seconds=0), service("web", requests=3, audited=1)]
    lines = api.run("stat", "-by=service").out.splitlines()
    assert lines[3].split() == ["api", "0/2", *"-" * 9]
    assert lines[4].split()[:8] == ["web", "2/2", "0.01/s", "3", "100.00%", "0", "0", "1"]
    assert (
        lines[-1] == "2 proxies do not report, so calls may be missing: api (api-proxy on n1), api (api-proxy on n2)."
    )


def test_json_is_the_list_of_the_api_and_gaps_go_to_standard_error(api: FakeApi) -> None:
    api.responses |= {PAIRS: [pair("web", "api", requests=1)], SERVICES: [service("web", "n1"), service("db", "n2")]}
    api.headers |= {"X-Lictor-Traffic-End": "2026-01-01T00:01:30Z", "X-Consul-Results-Filtered-By-ACLs": "true"}
    result = api.run("stat", "-format=json", "-since=1h", "shop/api")
    assert json.loads(result.out) == api.responses[PAIRS]
    assert api.requests[-1][0] == f"GET {PAIRS}?service=api&since=1h0m0s&ns=shop"
    assert result.err.splitlines()[:3] == [
        "The statistics cover only 1m30s of the requested 1h.",
        "ACLs hide some calls or rules from this token.",
        "1 proxy does not report, so calls may be missing: web (web-proxy on n1).",
    ]


def test_an_empty_result_is_explained(api: FakeApi) -> None:
    assert api.run("stat").out.startswith("No service has a proxy")
    assert api.run("stat", "-format=json")[:2] == (0, "[]\n")
    api.responses[SERVICES] = [service("payments")]
    assert api.run("stat", "payments").out.startswith("No calls from or to payments were reported in the last 5m.")
    assert "(did you mean payments?)" in api.run("stat", "paymnets").out


def test_names_cannot_control_the_terminal(api: FakeApi) -> None:
    name = "a\x1b[2J\nb\u202e"
    api.responses |= {PAIRS: [pair(name, "x" * 5000, route=name, requests=1)], SERVICES: [service(name, name)]}
    lines = api.run("stat").out.splitlines()
    assert len(lines) == 6 and all(line.isprintable() and len(line) < 250 for line in lines)


@pytest.mark.parametrize(
    ("words", "status", "message"),
    [
        (["-by=node"], 200, "-by must be pair or service"),
        (["-since=25h"], 200, "-since must be between 1s and 24h"),
        (["a", "b"], 200, "Too many arguments"),
        ([], 404, "this agent has no traffic statistics"),
        (["-watch"], 501, "Error reading traffic statistics: refused"),
    ],
)
def test_errors_have_a_reason(api: FakeApi, words: list[str], status: int, message: str) -> None:
    api.responses[SERVICES] = status
    result = api.run("stat", *words)
    assert (result.code, result.out) == (1, "") and message in result.err


def test_watch_outlasts_an_outage(api: FakeApi, monkeypatch: pytest.MonkeyPatch) -> None:
    responses = [[pair("web", "db", requests=1)], 500]

    def advance(seconds: float) -> None:
        if not responses:
            raise KeyboardInterrupt
        api.responses[PAIRS] = responses.pop()

    monkeypatch.setattr(stat.time, "sleep", advance)
    result = api.run("stat", "-watch")
    assert result.code == 0 and "Retrying" in result.err and "\nweb     db" in result.out
