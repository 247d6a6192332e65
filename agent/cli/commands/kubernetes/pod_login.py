"""Logs a Pod in with its service account, and finds its proxy in the catalog.

Kept small, since it is loaded in every Pod until Envoy takes over.
"""

import contextlib
from collections.abc import Callable
from typing import Any, NamedTuple

from agent.cli.client import list_servers, read_api_config
from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from mesh import naming
from mesh.services.labels import MAIN_SERVICE, POD_UID, pod_key
from mesh.services.native import GRPC_NATIVE
from model.errors import ACLDisabled, ACLNotFound
from model.kinds import CONNECT_PROXY
from model.namespaces import ANY_NAMESPACE, Stored, stored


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
        is_grpc: bool = False,
    ) -> None:
        """`credential` returns the token of the service account, or raises CommandError. Without an auth method, ACLs
        are disabled. `service` and `number` distinguish several proxies of the same Pod. One that `is_grpc` has none,
        and its instance takes their place.
        """
        self._servers = servers
        self._pod = pod
        self._auth_method = auth_method
        self._credential = credential
        self._service = service
        self._number = number
        self._kind_filter = f'Meta["{GRPC_NATIVE}"] == "true"' if is_grpc else 'Kind != ""'
        self._has_renewed = self._is_refused = False
        self.token = ""

    @property
    def pending_step(self) -> str:
        """A description of the condition being waited for."""
        if self._auth_method and not self.token:
            return "the Pod's service account may log in"
        if self._is_refused:
            return "the Pod's token may write its service (permission denied); `kubectl describe pod` says why"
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
        try:
            return self._choose(self._list_proxies(self.token))
        except ApiError as error:
            if self.token and isinstance(error.cause, ACLNotFound):
                # The token was deleted, by an operator or by a controller that knows only the Pod's predecessor.
                self.token = ""
            raise

    def renew(self, refused: str) -> str:
        """Return a token that may run the Pod's proxy: `refused` if it may after all. Raises ApiError, CommandError.

        The other one is logged out, so that attempts leave no tokens behind.
        """
        if self._is_usable(refused):
            return refused
        token = unused = self._log_in()
        try:
            if not self._is_usable(token):
                raise CommandError("the Pod is not in the catalog, or may not write its service")
            unused = refused
            return token
        finally:
            with contextlib.suppress(ApiError):  # It may be gone; otherwise the controller deletes it.
                self._servers.request("POST", "/v1/acl/logout", unused)

    def _is_usable(self, token: str) -> bool:
        try:
            return any(self._may_run(token, proxy) for proxy in self._list_proxies(token))
        except ApiError as error:
            if isinstance(error.cause, ACLNotFound):
                return False
            raise

    def _list_proxies(self, token: str) -> list[dict[str, Any]]:
        """Return the Pod's proxies in all namespaces, with central defaults."""
        pod = self._pod
        query_filter = f'{self._kind_filter} and Meta["{POD_UID}"] == "{pod.uid}"'
        if self._service:
            query_filter += f' and Proxy.DestinationServiceName == "{self._service}"'
        path, query = f"/v1/catalog/node-services/{pod.node}", {"filter": query_filter, "merge-central-config": True}
        try:
            result = self._servers.request("GET", path, token, ns=ANY_NAMESPACE, **query)
        except ApiError as error:
            if error.status != 400:
                raise
            result = self._servers.request("GET", path, token, **query)  # Namespaces are not enabled.
        return list((result or {}).get("Services") or ())

    def _choose(self, proxies: list[dict[str, Any]]) -> dict[str, Any] | None:
        """Return the main one of the proxies that the token may run; another namespace may register any metadata."""
        proxies.sort(key=lambda proxy: ((proxy.get("Meta") or {}).get(MAIN_SERVICE) != "true", proxy.get("Port", 0)))
        self._is_refused = False
        if not self.token or not proxies:
            return next(iter(proxies), None)
        proxy = next((item for item in proxies if self._may_run(self.token, item)), None)
        # Permissions are set up before the registration, but possibly after the login: a Pod may have several service
        # identities, and a gateway also has a role.
        if (proxy is None or proxy.get("Kind", "").endswith("-gateway")) and not self._has_renewed:
            early_token, self.token = self.token, self._log_in()
            self._has_renewed = True
            self._servers.request("POST", "/v1/acl/logout", early_token)
            proxy = next((item for item in proxies if self._may_run(self.token, item)), None)
        self._is_refused = proxy is None
        return proxy

    def _may_run(self, token: str, proxy: dict[str, Any]) -> bool:
        service = (proxy.get("Proxy") or {}).get("DestinationServiceName") or proxy["Service"]
        permission = {"Resource": "service", "Segment": service, "Access": "write"}
        if namespace := proxy.get("Namespace"):
            permission["Namespace"] = namespace
        return bool(self._servers.request("POST", "/v1/internal/acl/authorize", token, [permission])[0]["Allow"])

    def _log_in(self) -> str:
        """Log in; returns the token. Its metadata lets the controller delete it once the Pod is gone."""
        pod = self._pod
        meta = {"pod": f"{pod.namespace}/{pod.name}", "pod-uid": pod.uid, "proxy": str(self._number)}
        body = {"AuthMethod": self._auth_method, "BearerToken": self._credential(), "Meta": meta}
        return str(self._servers.request("POST", "/v1/acl/login", body=body)["SecretID"])


def namespace_of(proxy: dict[str, Any]) -> Stored:
    """Return the namespace of a proxy's row."""
    return stored(proxy.get("Namespace", ""))


def pod_key_of(proxy: dict[str, Any]) -> str:
    """Return the `pod_key` of a sidecar's row; "" for a gateway."""
    return pod_key(proxy["Meta"][POD_UID], proxy["Port"]) if proxy["Kind"] == CONNECT_PROXY else ""
