"""The extension otel-access-logging: access logs for an OpenTelemetry collector.

Source: the documentation of Consul 1.22, where it is since 1.17.
"""

from typing import Any

from mesh.extensions.authorization import GrpcService, Target
from mesh.extensions.base import DIRECTIONS, Arguments, RetryPolicy
from mesh.ranges import count_problem
from model.codec.wire import ReadableDuration, Wire
from model.go.durations import SECOND
from model.go.weak_decode import format_errors
from model.kinds import CONNECT_PROXY

MAX_DEPTH = 20


class AccessLoggingConfig(Wire, frozen=True):
    """The collector, and the fields of what it gets.

    Strings in `body` and `attributes` may contain the variables of Envoy's access logs. Without `buffer_size_bytes`
    Envoy has its default; with 0 it sends each line at once.
    """

    attributes: dict[str, Any] | None = None
    body: Any = None
    buffer_flush_interval: ReadableDuration = 0
    buffer_size_bytes: int | None = None
    filter_state_objects_to_log: list[str] | None = None
    grpc_service: GrpcService | None = None
    log_name: str = ""
    resource_attributes: dict[str, Any] | None = None
    retry_policy: RetryPolicy | None = None


class AccessLogging(Arguments, frozen=True):
    """Sends a line for each connection or request of one direction to a collector."""

    config: AccessLoggingConfig = AccessLoggingConfig()
    listener_type: str = ""
    proxy_type: str = ""

    @property
    def direction(self) -> str:
        """The direction of the logged calls."""
        return self.listener_type or "inbound"

    @property
    def target(self) -> Target:
        """The collector."""
        service = self.config.grpc_service
        return (service.target if service is not None else None) or Target()

    def problems(self) -> list[str]:
        result, config = [], self.config
        if self.proxy_type not in ("", CONNECT_PROXY):
            result.append(f'unsupported ProxyType "{self.proxy_type}", only "{CONNECT_PROXY}" is supported')
        if self.listener_type not in ("", *DIRECTIONS):
            result.append(f'unsupported ListenerType "{self.listener_type}", expected "inbound" or "outbound"')
        if config.grpc_service is None:
            result.append("Config.GrpcService is required")
        elif inner := self.target.problems():
            result.append(f"failed to validate Config.GrpcService: {format_errors(inner)}")
        counts = {"BufferSizeBytes": config.buffer_size_bytes or 0}
        if config.retry_policy is not None:
            counts["RetryPolicy.NumRetries"] = config.retry_policy.num_retries
            back_off = config.retry_policy.retry_back_off
            if not 0 < (back_off.base_interval or SECOND) <= (back_off.max_interval or 10 * SECOND):
                result.append("Config.RetryPolicy.RetryBackOff: BaseInterval must be above 0 and at most MaxInterval")
        if problem := count_problem(counts):
            result.append(f"Config: {problem}")
        if config.buffer_flush_interval < 0:
            result.append("Config.BufferFlushInterval must not be negative")
        values = (("Body", config.body), ("Attributes", config.attributes))
        for name, value in (*values, ("ResourceAttributes", config.resource_attributes)):
            if not _is_flat(value):
                result.append(f"Config.{name} has more than {MAX_DEPTH} levels")
        return result


def _is_flat(value: Any, depth: int = 0) -> bool:
    """Return whether a value has few enough levels for Envoy's messages."""
    items = value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()
    return depth < MAX_DEPTH and all(_is_flat(item, depth + 1) for item in items)
