"""The login of `snapshot agent`, which may outlive its token. Blocking."""

import contextlib
import logging
import threading
from collections.abc import Iterator, Mapping
from typing import Any, BinaryIO

from agent.cli.client import ApiClient, ApiError, CommandError
from agent.cli.commands.acl.login import read_bearer_token
from agent.cli.flags import Flags
from agent.snapshot_agent.settings import LoginSettings
from http_client.blocking import Response
from model.errors import ACL_NOT_FOUND

log = logging.getLogger("lictor.snapshot")

LOGOUT_TIMEOUT = 10.0


class Login:
    """The token of an auth method, shared by threads. `token` is "" until the first login."""

    def __init__(self, settings: LoginSettings, connection: Flags) -> None:
        self._settings = settings
        self._connection = connection
        self._lock = threading.Lock()
        self.token = ""

    def replace(self, refused: str) -> None:
        """Log in, unless another thread has already replaced the token `refused`. Raises ApiError."""
        settings = self._settings
        with self._lock:
            if self.token != refused:
                return
            self.log_out()  # A lagging server may have rejected a token that still exists.
            try:
                # The file is read each time, as Kubernetes replaces its content.
                file = settings.bearer_token_file
                credential = read_bearer_token(file) if file else settings.bearer_token
                body = {"AuthMethod": settings.auth_method, "BearerToken": credential, "Meta": settings.meta}
                self.token = ApiClient(self._connection).call("POST", "/v1/acl/login", body=body)["SecretID"]
            except (ApiError, CommandError) as error:
                raise ApiError(f"cannot log in with the auth method {settings.auth_method}: {error}") from None
            log.info("Logged in with the auth method %s", settings.auth_method)

    def log_out(self) -> None:
        """Delete the token, if there is one and the cluster responds."""
        if self.token:
            flags = Flags({**self._connection.values, "token": self.token, "token-file": ""}, [], [])
            with contextlib.suppress(ApiError):
                ApiClient(flags, timeout=LOGOUT_TIMEOUT).call("POST", "/v1/acl/logout")


class LoginClient(ApiClient):
    """Sends requests with the token of a login, and logs in again when it has expired or was deleted."""

    def __init__(self, flags: Flags, login: Login) -> None:
        super().__init__(flags)
        self._login = login

    @property
    def token(self) -> str:
        """The token of the last login."""
        return self._login.token

    @contextlib.contextmanager
    def open(
        self, method: str, path: str, params: Mapping[str, Any] | None = None, body: bytes | BinaryIO | None = None
    ) -> Iterator[Response]:
        """Send a request; if its token is unknown, log in and retry once. The body must not be a file."""
        self._login.replace("")
        token = self.token
        with super().open(method, path, params, body) as response:
            if response.status != 403 or ACL_NOT_FOUND.encode() not in response.peek():
                yield response
                return
        self._login.replace(token)
        with super().open(method, path, params, body) as response:
            yield response
