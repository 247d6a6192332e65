"""Logs a Pod in with its service account, and finds its proxy in the catalog.

Kept small, since it is loaded in every Pod until Envoy takes over.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

from agent.cli.client import list_servers, read_api_config
from agent.cli.flags import Flags
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from mesh import naming
from model.errors import ACLDisabled, ACLNotFound


class PodIdentity(NamedTuple):
    """Identifies a Pod."""

    namespace: str
    name: str
    uid: str
    node: str
    """The name of its node in the catalog."""


class ServerPool:
    """The HTTP API of the servers, with failover."""

    def __init__(self, flags: Flags, ca_file: str) -> None:
        self.names = [name.strip() for name in flags["servers"].split(",") if name.strip()]
        tls = {"ca-file": ca_file, "tls-server-name": naming.servers_name(flags["datacenter"])} if ca_file else {}
        agents = list_servers(self.names, flags["http-port"], is_secure=bool(ca_file))
        self._api = ApiClient(read_api_config(tls, {})._replace(agents=agents), timeout=30)

    def request(self, method: str, path: str, token: str = "", body: Any = None, **query: Any) -> Any:
        """Send a request to the first available server. Raises ApiError."""
        return self._api.with_token(token).call(method, path, query, body)


class PodLogin:
    """Logs in one Pod and looks up its proxy."""

    def __init__(
        self,
        servers: ServerPool,
        pod: PodIdentity,
        auth_method: str,
        credential: Callable[[], str],
        service: str = "",
        number: int = 0,
    ) -> None:
        """`credential` returns the token of the service account, or raises CommandError. Without an auth method, ACLs
        are disabled. `service` and `number` distinguish several proxies of the same Pod.
        """
        self._servers = servers
        self._pod = pod
        self._auth_method = auth_method
        self._credential = credential
        self._service = service
        self._number = number
        self._identities: set[str] = set()
        """The token's service identities."""
        self._has_renewed = False
        self.token = ""

    @property
    def pending_step(self) -> str:
        """A description of the condition being waited for."""
        if self._auth_method and not self.token:
            return "the Pod's service account may log in"
        return "the Pod is in the catalog; if it does not appear, `kubectl describe pod` says why"

    def attempt(self) -> dict[str, Any] | None:
        """Return the proxy's row with central defaults; None if not registered yet. Raises ApiError, CommandError."""
        if self._auth_method and not self.token:
            try:
                self.token = self._log_in()
            except ApiError as error:
                if not isinstance(error.cause, ACLDisabled):
                    raise
                self._auth_method = ""  # Manifests cannot know whether external servers use ACLs.
        pod = self._pod
        query_filter = f'Kind != "" and Meta["pod-uid"] == "{pod.uid}"'
        if self._service:
            query_filter += f' and Proxy.DestinationServiceName == "{self._service}"'
        path = f"/v1/catalog/node-services/{pod.node}"
        try:
            result = (
                self._servers.request("GET", path, self.token, **{"filter": query_filter, "merge-central-config": ""})
                or {}
            )
        except ApiError as error:
            if self.token and isinstance(error.cause, ACLNotFound):
                # The token was deleted, by an operator or by a controller that knows only the Pod's predecessor.
                self.token = ""
            raise
        registration: dict[str, Any] | None = next(iter(result.get("Services") or ()), None)
        if registration is not None and self.token:
            self._renew_early_token(registration)
        return registration

    def _renew_early_token(self, registration: dict[str, Any]) -> None:
        """Log in again if the token may lack permissions.

        Permissions are set up before the registration, but possibly after the login: a Pod may have several services,
        and a gateway also has a role.
        """
        service = (registration.get("Proxy") or {}).get("DestinationServiceName")
        is_early = service not in self._identities if service else registration.get("Kind", "").endswith("-gateway")
        if is_early and not self._has_renewed:
            self._has_renewed = True
            early_token, self.token = self.token, self._log_in()
            self._servers.request("POST", "/v1/acl/logout", early_token)

    def _log_in(self) -> str:
        """Log in; returns the token. Its metadata lets the controller delete it once the Pod is gone."""
        pod = self._pod
        meta = {"pod": f"{pod.namespace}/{pod.name}", "pod-uid": pod.uid, "proxy": str(self._number)}
        body = {"AuthMethod": self._auth_method, "BearerToken": self._credential(), "Meta": meta}
        token = self._servers.request("POST", "/v1/acl/login", body=body)
        self._identities = {identity["ServiceName"] for identity in token.get("ServiceIdentities") or ()}
        return str(token["SecretID"])
