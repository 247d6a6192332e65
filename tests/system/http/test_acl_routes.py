"""Every HTTP route under default-deny ACLs: what callers without permission can read and change."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

import agent.http.server  # noqa: F401  (registers all routes)
from tests.agent.http.api.acl.route_cases import (
    CASES,
    LOGIN,
    NOTHING,
    REFUSED,
    Open,
)
from tests.support.netns import ports_of_its_own
from tests.support.veiled import OTHER, ROOT, SHOWN, UNKNOWN, Veiled, veiled_agent

CSR = {"Datacenter": "dc1"}


@pytest.fixture(scope="module")
def veiled(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Veiled]:
    metrics = {"enabled": True, "metrics_proxy": {"base_url": "http://127.0.0.1:9/"}}
    folder = tmp_path_factory.mktemp("veiled")
    key = "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s="
    # `check` queries the host's resolver, which must not send the name anywhere.
    with ports_of_its_own(), veiled_agent(folder, ui_config=metrics, encrypt=key) as running:
        yield running


def _judge(expected: str | Open, said: str, status: int, body: bytes) -> None:
    if isinstance(expected, Open):
        assert status != 500 or b"internal error" not in body, said
    elif expected == REFUSED:
        assert status == 403 and (b"Permission denied" in body or b"ACL not found" in body), said
        assert SHOWN not in body.decode() or b"lacks permission" in body or b"Permission denied" in body, said
    elif expected == "is refused with 409":
        assert status == 409 and b"Permission denied" in body, said
    else:
        assert status in (200, 403, 404), said
        assert SHOWN.encode() not in body, said


@pytest.mark.parametrize("key", sorted(CASES), ids=" ".join)
def test_callers_without_permission_get_nothing_protected(veiled: Veiled, key: tuple[str, str]) -> None:
    method, route = key
    for case in CASES[key]:
        path = route + case.rest.format(**veiled.ids)
        forms = [path]
        if method == "GET":
            joint = "&" if "?" in path else "?"
            forms += [path + joint + more for more in ("dc=dc1", "stale", "cached", "consistent")]
        for form in forms:
            for what, token, expected in (
                ("no token", "", case.expected),
                ("another token", veiled.unrelated, case.expected),
                ("an unknown token", UNKNOWN, case.unknown),
            ):
                status, body = veiled.ask(method, form, token, case.body)
                _judge(expected, f"{method} {form} with {what}: {status} {body[:500]!r}", status, body)
        if method == "GET" and case.expected == NOTHING:
            status, body = veiled.ask(method, path, ROOT)
            assert status == 200 and SHOWN.encode() in body, f"{path} hides nothing: {status} {body!r}"
        elif method == "GET" and case.expected == REFUSED and not route.endswith(("/monitor", "/stream")):
            status, body = veiled.ask(method, path, ROOT)
            assert status != 403, f"{path} is refused for everybody: {body!r}"


def test_an_executed_query_shows_no_instance(veiled: Veiled) -> None:
    for token in ("", veiled.unrelated):
        status, body = veiled.ask("GET", "/v1/query/veiled-query/execute", token)
        assert status == 200 and b'"Nodes":[]' in body.replace(b" ", b"") and OTHER.encode() not in body


def test_unauthorized_requests_change_nothing(veiled: Veiled) -> None:
    before = veiled.state()
    for (method, route), cases in CASES.items():
        for case in cases:
            if method == "GET" or case.expected == LOGIN:
                continue
            path = route + case.rest.format(**veiled.ids)
            for token in ("", UNKNOWN, veiled.unrelated):
                veiled.ask(method, path, token, case.body)
    assert veiled.state() == before


def test_head_and_options_requests_reveal_nothing(veiled: Veiled) -> None:
    for (method, route), cases in CASES.items():
        if method == "GET":
            path = route + cases[0].rest.format(**veiled.ids)
            for other in ("HEAD", "OPTIONS"):
                status, body = veiled.ask(other, path, "")
                assert status in (200, 403, 405) and SHOWN.encode() not in body, (other, path, status, body)


def test_the_log_holds_no_secret(veiled: Veiled) -> None:
    veiled.ask("GET", "/v1/kv/veiled/key", UNKNOWN)
    text = veiled.agent.log.read_text()
    for secret in (ROOT, UNKNOWN, veiled.unrelated, veiled.ids["secret"]):
        assert secret not in text
