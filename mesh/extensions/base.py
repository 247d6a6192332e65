"""The base of all extensions."""

from typing import ClassVar

from model.codec.wire import ReadableDuration, Wire

DIRECTIONS = ("inbound", "outbound")


class BackOff(Wire, frozen=True):
    """Pauses between attempts: 1 to 10 seconds by default."""

    base_interval: ReadableDuration = 0
    max_interval: ReadableDuration = 0


class RetryPolicy(Wire, frozen=True):
    """The retries of a call that Envoy makes for an extension."""

    num_retries: int = 0
    retry_back_off: BackOff = BackOff()


class Arguments(Wire, frozen=True):
    """The arguments of one extension. `upstream`: it applies to calls to the service whose defaults have it."""

    upstream: ClassVar[bool] = False

    def problems(self) -> list[str]:
        """Return what is wrong with the arguments, in the order of the fields."""
        return []
