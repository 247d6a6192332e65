"""The extension ext-authz: authorization by a service outside of Envoy.

Source: error texts as recorded from Consul 1.16, the rest from its documentation.
"""

from http import HTTPStatus

from msgspec.structs import astuple

from mesh.extensions.base import DIRECTIONS, Arguments
from model.codec.wire import ReadableDuration, Wire
from model.go.weak_decode import format_errors
from model.kinds import CONNECT_PROXY
from model.structs.catalog import ServiceRef

_LOCAL = ("127.0.0.1", "::1")
_LOCATIONS = ("First", "Last", "BeforeFirstMatch", "BeforeLastMatch", "AfterFirstMatch", "AfterLastMatch")
_STATUSES = frozenset(int(one) for one in HTTPStatus if one >= 200) - {418, 425, 451}


class InsertOptions(Wire, frozen=True):
    """The position of the filter in the filter chain; by default after the intentions."""

    filter_name: str = ""
    location: str = ""


class Target(Wire, frozen=True):
    """The authorization service: a service of the mesh, or one on the proxy's host.

    `port` is the name of the service's port, for a workload policy.
    """

    port: str = ""
    service: ServiceRef = ServiceRef()
    timeout: ReadableDuration | None = None
    uri: str = ""

    def split_uri(self) -> tuple[str, str]:
        """Return the host and the port in `uri`, which may have a scheme; `localhost` becomes its address."""
        host, _, port = self.uri.rpartition("://")[2].rpartition(":")
        return "127.0.0.1" if host in ("", "localhost") else host.strip("[]"), port

    def problems(self) -> list[str]:
        """Return what is wrong with the target."""
        if bool(self.service.name) == bool(self.uri):
            return ["exactly one of Target.Service or Target.URI must be set"]
        if not self.uri:
            return []
        host, port = self.split_uri()
        if not port.isdecimal() or not self.uri.endswith(f":{port}"):
            return [f'invalid format for Target.URI "{self.uri}": expected host:port']
        if host not in _LOCAL:
            return [f'invalid host for Target.URI "{self.uri}": expected "localhost", "127.0.0.1", or "::1"']
        return []


class HeaderPair(Wire, frozen=True):
    """A header and its value."""

    key: str = ""
    value: str = ""


class Pattern(Wire, frozen=True):
    """A condition on the name of a header."""

    contains: str = ""
    exact: str = ""
    ignore_case: bool = False
    prefix: str = ""
    safe_regex: str = ""
    suffix: str = ""

    @property
    def is_valid(self) -> bool:
        """Whether it has exactly one comparison."""
        return sum(map(bool, (self.contains, self.exact, self.prefix, self.safe_regex, self.suffix))) == 1


class GrpcService(Wire, frozen=True):
    """An authorization service with gRPC."""

    authority: str = ""
    initial_metadata: list[HeaderPair] | None = None
    target: Target | None = None


class AuthorizationRequest(Wire, frozen=True):
    """The headers of a request that are sent along."""

    allowed_headers: list[Pattern] | None = None
    headers_to_add: list[HeaderPair] | None = None


class AuthorizationResponse(Wire, frozen=True):
    """The headers of the response that are passed to the service, or back to the caller."""

    allowed_client_headers: list[Pattern] | None = None
    allowed_client_headers_on_success: list[Pattern] | None = None
    allowed_upstream_headers: list[Pattern] | None = None
    allowed_upstream_headers_to_append: list[Pattern] | None = None
    dynamic_metadata_from_headers: list[Pattern] | None = None


class HttpService(Wire, frozen=True):
    """An authorization service with HTTP."""

    authorization_request: AuthorizationRequest = AuthorizationRequest()
    authorization_response: AuthorizationResponse = AuthorizationResponse()
    path_prefix: str = ""
    target: Target | None = None

    @property
    def patterns(self) -> list[Pattern]:
        """All patterns for the headers of requests and responses."""
        lists = (self.authorization_request.allowed_headers, *astuple(self.authorization_response))
        return [pattern for patterns in lists for pattern in patterns or ()]


class RequestBody(Wire, frozen=True):
    """The part of a request's body that is sent along."""

    allow_partial_message: bool = False
    max_request_bytes: int = 0
    pack_as_bytes: bool = False


class ExtAuthzConfig(Wire, frozen=True):
    """The authorization service and the settings of the filters."""

    bootstrap_metadata_labels_key: str = ""
    clear_route_cache: bool = False
    grpc_service: GrpcService | None = None
    http_service: HttpService | None = None
    include_peer_certificate: bool = False
    metadata_context_namespaces: list[str] | None = None
    stat_prefix: str = ""
    status_on_error: int = 0
    with_request_body: RequestBody | None = None


class ExtAuthz(Arguments, frozen=True):
    """Calls an authorization service for each connection or request to this service, or for those that it makes."""

    config: ExtAuthzConfig = ExtAuthzConfig()
    insert_options: InsertOptions = InsertOptions()
    listener_type: str = ""
    proxy_type: str = ""

    @property
    def direction(self) -> str:
        """The direction of the calls that need authorization. Entries from Consul may have any `listener_type`."""
        return "outbound" if self.listener_type == "outbound" else "inbound"

    @property
    def local_cluster(self) -> str:
        """The name of the cluster for an authorization service on the proxy's host."""
        return "local_ext_authz_outbound" if self.direction == "outbound" else "local_ext_authz"

    @property
    def target(self) -> Target:
        """The authorization service."""
        service = self.config.http_service or self.config.grpc_service
        return (service.target if service is not None else None) or Target()

    def problems(self) -> list[str]:
        result, config = [], self.config
        if self.proxy_type not in ("", CONNECT_PROXY):
            result.append(f'unsupported ProxyType "{self.proxy_type}", only "{CONNECT_PROXY}" is supported')
        if self.listener_type not in ("", *DIRECTIONS):
            result.append(f'unsupported ListenerType "{self.listener_type}", expected "inbound" or "outbound"')
        if self.insert_options.location not in ("", *_LOCATIONS):
            result.append(f'unsupported InsertOptions.Location "{self.insert_options.location}"')
        if (config.grpc_service is None) == (config.http_service is None):
            result.append("exactly one of GrpcService or HttpService must be set")
        for name, service in (("GrpcService", config.grpc_service), ("HttpService", config.http_service)):
            inner = (service.target or Target()).problems() if service is not None else []
            if inner:
                result.append(f"failed to validate Config.{name}: {format_errors(inner)}")
        if config.http_service is not None and not all(item.is_valid for item in config.http_service.patterns):
            result.append(
                "failed to validate Config.HttpService: a pattern for headers needs exactly one of Contains, Exact, "
                "Prefix, SafeRegex or Suffix"
            )
        if config.status_on_error and config.status_on_error not in _STATUSES:
            result.append(
                f"failed to validate Config.StatusOnError:status code {config.status_on_error} is not supported by "
                "Envoy, please refer to the Envoy documentation for supported status codes"
            )
        return result
