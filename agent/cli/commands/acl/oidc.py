"""`login -type=oidc`: a login in a browser, which is redirected to a local port."""

import html
import secrets
import sys
import threading
import webbrowser
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qs, urlsplit

from agent.cli.client import create_anonymous_client
from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from model.go.errors import go_text

CALLBACK = "/oidc/callback"
LOGIN_TIMEOUT = 600.0
"""Timeout for the login, in seconds."""


class _CallbackServer(ThreadingHTTPServer):
    """Receives the browser's redirect; `parameters` holds its parameters.

    It uses threads, as browsers open idle connections in advance, which must not block others.
    """

    parameters: dict[str, str] | None = None

    def __init__(self, address: tuple[str, int]) -> None:
        super().__init__(address, _CallbackHandler)
        self.is_done = threading.Event()

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Ignore aborted connections."""


class _CallbackHandler(BaseHTTPRequestHandler):
    server: _CallbackServer
    timeout = 10.0

    def do_GET(self) -> None:
        """Handle the redirect."""
        url = urlsplit(self.path)
        if url.path != CALLBACK:
            return self.send_error(404)
        callback_parameters = self.server.parameters = {name: values[0] for name, values in parse_qs(url.query).items()}
        provider_error = callback_parameters.get("error_description") or callback_parameters.get("error")
        text = f"The provider refused: {html.escape(provider_error)}" if provider_error else "You can close this page."
        body = f"<!doctype html><title>lictor</title><p>{text}</p>".encode()
        try:
            self.send_response(200)
            self.send_header("Content-Type", "text/html; charset=utf-8")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)
        finally:
            self.server.is_done.set()
        return None

    def log_message(self, *_: object) -> None:
        """Log nothing, as the request contains the authorization code."""


def open_browser(url: str) -> bool:
    """Open a page in the user's browser; returns whether a browser was found."""
    try:
        return webbrowser.open(url)
    except webbrowser.Error:
        return False


def log_in(flags: Flags) -> dict[str, Any]:
    """Log in by browser; returns the token. Raises CommandError."""
    api, nonce = create_anonymous_client(flags), secrets.token_urlsafe(24)
    listen = flags["oidc-callback-listen-addr"]
    host, _, port = listen.rpartition(":")
    if not host or not port.isdigit():
        raise CommandError(f"Invalid -oidc-callback-listen-addr {listen!r}: it must be host:port")
    try:
        server = _CallbackServer((host.strip("[]"), int(port)))
    except (OSError, OverflowError) as error:
        reason = go_text(error) if isinstance(error, OSError) else "invalid port"
        raise CommandError(f"Cannot listen on {listen}: {reason}") from None
    with server:
        redirect = f"http://{host}:{server.server_port}{CALLBACK}"
        body = {"AuthMethod": flags["method"], "RedirectURI": redirect, "ClientNonce": nonce, "Meta": flags["meta"]}
        url = api.call("POST", "/v1/acl/oidc/auth-url", body=body)["AuthURL"]
        threading.Thread(target=server.serve_forever, args=(0.1,), daemon=True).start()
        print(f"Log in at this address, in a browser on this machine:\n\n    {url}\n", file=sys.stderr, flush=True)
        try:
            open_browser(url)
            server.is_done.wait(LOGIN_TIMEOUT)
        finally:
            server.shutdown()
        callback_parameters = server.parameters
    if callback_parameters is None:
        raise CommandError(f"No login within {LOGIN_TIMEOUT / 60:.0f} minutes")
    if provider_error := callback_parameters.get("error_description") or callback_parameters.get("error"):
        raise CommandError(f"The provider refused: {provider_error}")
    proof = {
        "State": callback_parameters.get("state", ""),
        "Code": callback_parameters.get("code", ""),
        "ClientNonce": nonce,
    }
    token: dict[str, Any] = api.call("POST", "/v1/acl/oidc/callback", body={"AuthMethod": flags["method"], **proof})
    return token
