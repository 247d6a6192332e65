"""The login of `snapshot agent`, which may outlive its token. Blocking."""

import contextlib
import logging
import threading
from collections.abc import Iterator
from typing import BinaryIO

from agent.cli.client import read_bearer_token
from agent.cli.errors import CommandError
from agent.snapshot_agent.settings import LoginSettings
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiConfig, ApiError, Params, status_error
from http_client.blocking import Response
from model.errors import ACLNotFound

log = logging.getLogger("lictor.snapshot")

LOGOUT_TIMEOUT = 10.0


class Login:
    """The token of an auth method, shared by threads. `token` is "" until the first login."""

    def __init__(self, settings: LoginSettings, config: ApiConfig) -> None:
        self._settings = settings
        self._config = config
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
                self.token = ApiClient(self._config).call("POST", "/v1/acl/login", body=body)["SecretID"]
            except (ApiError, CommandError) as error:
                raise ApiError(f"cannot log in with the auth method {settings.auth_method}: {error}") from None
            log.info("Logged in with the auth method %s", settings.auth_method)

    def log_out(self) -> None:
        """Delete the token, if there is one and the cluster responds."""
        if self.token:
            with contextlib.suppress(ApiError):
                ApiClient(self._config, LOGOUT_TIMEOUT).with_token(self.token).call("POST", "/v1/acl/logout")


class LoginClient(ApiClient):
    """Sends requests with the token of a login, and logs in again when it has expired or was deleted."""

    def __init__(self, config: ApiConfig, login: Login) -> None:
        super().__init__(config)
        self._login = login

    @property
    def token(self) -> str:
        """The token of the last login."""
        return self._login.token

    @contextlib.contextmanager
    def open(
        self, method: str, path: str, params: Params | None = None, body: bytes | BinaryIO | None = None
    ) -> Iterator[Response]:
        """Send a request; if its token is unknown, log in and retry once. The body must not be a file."""
        self._login.replace("")
        token = self.token
        with self.with_token(token).open(method, path, params, body) as response:
            if response.status != 403 or not isinstance(status_error(403, response.peek()).cause, ACLNotFound):
                yield response
                return
        self._login.replace(token)
        with self.with_token(self.token).open(method, path, params, body) as response:
            yield response
