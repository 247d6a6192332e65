"""What a Pod's proxy waits for before it execs Envoy."""

from __future__ import annotations

from pathlib import Path
from typing import Any, cast

import pytest

from agent.cli.commands.kubernetes import pod_proxy
from agent.cli.commands.kubernetes.pod_login import PodIdentity, PodLogin, ServerPool
from agent.cli.errors import CommandError
from http_client.api.protocol import ApiError
from mesh.services.labels import MAIN_SERVICE

POD = PodIdentity("shop", "web-1", "u1", "n1-virtual")
AUTHORIZE = "/v1/internal/acl/authorize"


class Forgetful:
    """Servers that lose the first token."""

    def __init__(self) -> None:
        self.logins: list[str] = []

    def request(self, method: str, path: str, token: str = "", body: Any = None, **query: Any) -> Any:
        """Log in, or find the proxy."""
        if path == "/v1/acl/login":
            self.logins.append(body["BearerToken"])
            return {"SecretID": f"token {len(self.logins)}"}
        if token == "token 1":
            raise ApiError("Unexpected response code: 403 (ACL not found)", 403)
        if path == AUTHORIZE:
            return [{"Allow": True}]
        return {"Services": [{"ID": "web-1-web-sidecar-proxy", "Service": "web-sidecar-proxy"}]}


class Granting:
    """Servers that grant a Pod its second service only after its first login."""

    def __init__(self) -> None:
        self.tokens = {"early": ["web"], "late": ["admin", "web"]}
        self._secrets = iter(self.tokens)
        self.ended: list[str] = []

    def request(self, method: str, path: str, token: str = "", body: Any = None, **query: Any) -> Any:
        """Log in or out, or find the proxy."""
        if path == "/v1/acl/logout":
            self.ended.append(token)
            return None
        if path == "/v1/acl/login":
            return {"SecretID": next(self._secrets)}
        if path == AUTHORIZE:
            return [{"Allow": body[0]["Segment"] in self.tokens[token]}]
        return {"Services": [{"ID": "web-1-admin-sidecar-proxy", "Proxy": {"DestinationServiceName": "admin"}}]}


def test_a_token_that_predates_a_service_grant_is_renewed() -> None:
    servers = Granting()
    login = PodLogin(cast(ServerPool, servers), POD, "kubernetes", lambda: "credential", "admin", 1)
    assert login.attempt() is not None and login.attempt() is not None
    assert (login.token, servers.ended) == ("late", ["early"])


class Namespaced:
    """Servers at which another namespace has registered a proxy with the Pod's metadata."""

    def request(self, method: str, path: str, token: str = "", body: Any = None, **query: Any) -> Any:
        """Log in, check a permission, or list the proxies."""
        if path == "/v1/acl/login":
            return {"SecretID": "token"}
        if path == AUTHORIZE:
            return [{"Allow": body[0]["Namespace"] == "shop"}]
        assert (query["ns"], query["merge-central-config"]) == ("*", True)
        rows = (("team", "web", "true"), ("shop", "canary", ""), ("shop", "web", "true"))
        return {
            "Services": [
                {"Namespace": place, "Service": name, "Meta": {MAIN_SERVICE: mark}} for place, name, mark in rows
            ]
        }


def test_a_pod_starts_with_the_main_proxy_that_its_token_may_run() -> None:
    proxy = PodLogin(cast(ServerPool, Namespaced()), POD, "kubernetes", lambda: "credential").attempt()
    assert proxy is not None and (proxy["Namespace"], proxy["Service"]) == ("shop", "web")


class Open:
    """Servers with ACLs disabled."""

    def request(self, method: str, path: str, token: str = "", body: Any = None, **query: Any) -> Any:
        """Refuse a login, or find the gateway."""
        if path == "/v1/acl/login":
            raise ApiError("Unexpected response code: 401 (ACL support disabled)", 401)
        return {"Services": [{"ID": "gateway-1", "Kind": "mesh-gateway"}]}


def test_a_gateway_needs_no_token_when_acls_are_disabled() -> None:
    login = PodLogin(cast(ServerPool, Open()), POD, "kubernetes", lambda: "credential")
    assert login.attempt() is not None and not login.token


def test_it_waits_for_its_credential_and_logs_in_again_when_its_token_is_gone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    file, servers = tmp_path / "token", Forgetful()
    monkeypatch.setattr(pod_proxy.time, "sleep", lambda seconds: file.write_text("credential\n"))
    login = PodLogin(cast(ServerPool, servers), POD, "kubernetes", lambda: pod_proxy.read_file(str(file)))
    proxy = pod_proxy._wait_for_registration(login)
    assert (login.token, proxy["ID"], servers.logins) == ("token 2", "web-1-web-sidecar-proxy", ["credential"] * 2)
    said = capsys.readouterr().err
    assert f"service account may log in: Error reading {file}: " in said


class Renewing:
    """Servers with some tokens, each of which may or may not run the proxy."""

    def __init__(self, tokens: dict[str, bool], is_granted: bool) -> None:
        self.tokens, self._is_granted = tokens, is_granted

    def request(self, method: str, path: str, token: str = "", body: Any = None, **query: Any) -> Any:
        """Log in or out, or find the gateway."""
        if path == "/v1/acl/login":
            self.tokens["new"] = self._is_granted
            return {"SecretID": "new"}
        if token not in self.tokens:
            raise ApiError("Unexpected response code: 403 (ACL not found)", 403)
        if path == "/v1/acl/logout":
            return self.tokens.pop(token)
        if path == AUTHORIZE:
            return [{"Allow": self.tokens[token]}]
        return {"Services": [{"ID": "edge-1", "Service": "edge", "Kind": "api-gateway"}]}


@pytest.mark.parametrize(("tokens", "expected"), [({}, "new"), ({"old": False}, "new"), ({"old": True}, "old")])
def test_a_renewal_leaves_one_token_that_may_run_the_proxy(tokens: dict[str, bool], expected: str) -> None:
    servers = Renewing(dict(tokens), is_granted=True)
    assert PodLogin(cast(ServerPool, servers), POD, "kubernetes", str).renew("old") == expected
    assert servers.tokens == {expected: True}


def test_a_failed_renewal_leaves_no_further_token() -> None:
    servers = Renewing({"old": False}, is_granted=False)
    with pytest.raises(CommandError, match="may not write its service"):
        PodLogin(cast(ServerPool, servers), POD, "kubernetes", str).renew("old")
    assert servers.tokens == {"old": False}
