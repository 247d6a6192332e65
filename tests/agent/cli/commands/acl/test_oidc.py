"""`login -type=oidc`: the local server that receives the browser's callback."""

import socket
import webbrowser
from threading import Thread
from typing import Any
from urllib.request import urlopen

import pytest

from agent.cli.commands.acl import oidc
from agent.cli.flags import Flags
from tests.support.process import free_ports


def test_an_idle_connection_does_not_block_the_callback(monkeypatch: pytest.MonkeyPatch) -> None:
    (port,) = free_ports(1)

    class Api:
        def __init__(self, flags: Flags) -> None:
            """Makes no requests."""

        def call(self, method: str, path: str, body: dict[str, Any]) -> dict[str, Any]:
            return {"AuthURL": body["RedirectURI"]} if path.endswith("auth-url") else {"Proof": body}

    def open_browser(url: str) -> None:
        idle.connect(("127.0.0.1", port))
        Thread(target=lambda: urlopen(f"{url}?state=s&code=c", timeout=60).close()).start()

    monkeypatch.setattr(oidc, "create_anonymous_client", Api)
    monkeypatch.setattr(oidc._CallbackHandler, "timeout", 120.0)
    monkeypatch.setattr(oidc, "LOGIN_TIMEOUT", 60.0)
    monkeypatch.setattr(webbrowser, "open", open_browser)
    with socket.socket() as idle:
        flags = Flags({"method": "corp", "meta": {}, "oidc-callback-listen-addr": f"127.0.0.1:{port}"}, [], [])
        proof = oidc.log_in(flags)["Proof"]
    assert (proof["State"], proof["Code"]) == ("s", "c")
