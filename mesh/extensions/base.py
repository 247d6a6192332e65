"""The base of all extensions."""

from typing import Any, ClassVar

from model.codec.wire import ReadableDuration, Wire, fields_of

DIRECTIONS = ("inbound", "outbound")


class BackOff(Wire, frozen=True):
    """Pauses between attempts: by default from one second, up to ten times the base."""

    base_interval: ReadableDuration | None = None
    max_interval: ReadableDuration | None = None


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

    def to_arguments(self) -> dict[str, Any]:
        """Return the arguments as an entry has them, without those at their defaults."""
        return dict(_to_json(self))


def _to_json(value: Any) -> Any:
    if isinstance(value, Wire):
        default = type(value)()
        fields = ((field, getattr(value, field.attribute)) for field in fields_of(type(value)))
        return {field.name: _to_json(item) for field, item in fields if item != getattr(default, field.attribute)}
    if isinstance(value, dict):
        return {key: _to_json(item) for key, item in value.items()}
    return [_to_json(item) for item in value] if isinstance(value, list) else value
