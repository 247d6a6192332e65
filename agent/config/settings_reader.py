"""`SettingsReader`: typed access to merged settings."""

import math
import re
from collections.abc import Mapping
from typing import Any

from agent.config.schema import to_scalar, to_stanza
from agent.config.settings import ConfigError
from model.go.durations import SECOND, DurationError, add_duration_hint, parse_duration


class SettingsReader:
    """Typed access to merged settings; errors name the key."""

    def __init__(self, values: Mapping[str, Any], path: str = "") -> None:
        self._values = values
        self._path = path

    def _get(self, key: str) -> Any:
        return self._values.get(key)

    def _scalar(self, key: str) -> Any:
        return to_scalar(self._get(key))

    def has(self, key: str) -> bool:
        """Return whether a key is set."""
        return self._get(key) is not None

    def _type_error(self, key: str, expected: str) -> ConfigError:
        return ConfigError(f"{self._path}{key}: expected {expected}, got {self._get(key)!r}")

    def string(self, key: str, default: str = "") -> str:
        """Return a string."""
        value = self._scalar(key)
        if value is None:
            return default
        if isinstance(value, bool | dict | list):
            raise self._type_error(key, "a string")
        return str(value)

    def flag(self, key: str, default: bool = False) -> bool:
        """Return a boolean."""
        value = self._scalar(key)
        if value is None:
            return default
        if isinstance(value, bool):
            return value
        if isinstance(value, str) and value.lower() in ("true", "false"):
            return value.lower() == "true"
        raise self._type_error(key, "true or false")

    def number(self, key: str, default: int = 0) -> int:
        """Return an integer. As in Consul, a fraction is cut off: templates compute `servers / 2 + 1`."""
        value = self._scalar(key)
        if value is None:
            return default
        if isinstance(value, str) and re.fullmatch(r"-?\d+", value):
            return int(value)
        if isinstance(value, bool) or not isinstance(value, int | float):
            raise self._type_error(key, "a number")
        return int(value)

    def fraction(self, key: str, default: float) -> float:
        """Return a finite float, or `default`."""
        value = self._scalar(key)
        if value is None:
            return default
        if isinstance(value, bool) or not isinstance(value, int | float) or not math.isfinite(value):
            raise self._type_error(key, "a number")
        return float(value)

    def bounded_number(self, key: str, minimum: int, default: int, maximum: int = 1 << 62) -> int:
        """Return an integer within bounds."""
        value = self.number(key, default)
        if not minimum <= value <= maximum:
            bounds = f"at least {minimum}" if maximum == 1 << 62 else f"between {minimum} and {maximum}"
            raise ConfigError(f"{self._path}{key} cannot be {value}: it must be {bounds}")
        return value

    def one_of(self, key: str, choice: tuple[str, ...], default: str) -> str:
        """Return one of the valid strings."""
        value = self.string(key, default)
        if value not in choice:
            raise ConfigError(f"{self._path}{key}: invalid value {value!r}: it must be one of {', '.join(choice)}")
        return value

    def seconds(self, key: str, default: float = 0.0) -> float:
        """Return a duration, which is a string with a unit."""
        value = self._scalar(key)
        if value is None:
            return default
        if not isinstance(value, str):
            raise self._type_error(key, 'a duration such as "10s"')
        try:
            return parse_duration(str(value)) / SECOND
        except DurationError:
            problem = add_duration_hint(_duration_problem(value))
            raise ConfigError(f"{self._path}{key}: invalid duration: {value}: {problem}") from None

    def strings(self, key: str) -> list[str]:
        """Return a list of strings; null stands for an empty string."""
        value = self._get(key)
        if value is None:
            return []
        if not isinstance(value, list) or not all(isinstance(item, str | None) for item in value):
            raise self._type_error(key, "a list of strings")
        return [item or "" for item in value]

    def nonempty_strings(self, key: str) -> list[str]:
        """Return a list of strings without empty ones."""
        return [text for text in self.strings(key) if text.strip()]

    @property
    def values(self) -> Mapping[str, Any]:
        """All settings, unconverted."""
        return self._values

    def mapping(self, key: str) -> dict[str, Any]:
        """Return a map."""
        value = self._get(key)
        if value is None:
            return {}
        try:
            return to_stanza(value)
        except ConfigError:
            raise self._type_error(key, "a map") from None

    def string_map(self, key: str) -> dict[str, str]:
        """Return a map of strings; null stands for an empty string."""
        values = {name: to_scalar(value) for name, value in self.mapping(key).items()}
        return {str(name): "" if value is None else str(value) for name, value in values.items()}

    def stanzas(self, key: str) -> list[dict[str, Any]]:
        """Return a list of maps."""
        value = self._get(key) or []
        if isinstance(value, dict):
            value = [value]
        if not isinstance(value, list) or not all(isinstance(item, dict) for item in value):
            raise self._type_error(key, "a list of definitions")
        return list(value)

    def section(self, key: str) -> "SettingsReader":
        """Return a reader of the settings below a key."""
        return SettingsReader(self.mapping(key), f"{self._path}{key}.")


def _duration_problem(value: Any) -> str:
    try:
        parse_duration(str(value))
    except DurationError as error:
        return str(error)
    return ""
