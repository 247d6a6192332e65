"""Watches in configuration files: the query and the handler."""

from typing import Any, NamedTuple
from urllib.parse import urlsplit

from agent.config.definitions.watch_types import InvalidWatch, WatchQuery, create_query
from agent.config.schema import to_scalar
from agent.config.urls import fill_empty_host, strip_credentials
from model.errors import InvalidNamespace
from model.go.durations import SECOND, DurationError, parse_duration
from model.namespaces import check_name, partition_problem

HANDLER_KEYS = frozenset(("args", "datacenter", "handler", "handler_type", "http_handler_config", "token", "type"))
_TENANT_KEYS = frozenset(("namespace", "partition"))
DEFAULT_TIMEOUT = 10.0


class ScriptHandler(NamedTuple):
    """A command that gets the result on its standard input; `shell`: one line for a shell."""

    command: tuple[str, ...]
    shell: bool


class HttpHandler(NamedTuple):
    """A URL that gets the result in a request's body. `timeout` in seconds."""

    url: str
    method: str
    headers: tuple[tuple[str, str], ...]
    timeout: float
    verify: bool


class WatchDefinition(NamedTuple):
    """A watch: the repeated query, and the handler of its results."""

    kind: str
    query: WatchQuery
    datacenter: str
    token: str
    handler: ScriptHandler | HttpHandler
    namespace: str = ""
    """If empty, that of the token."""


def parse_watch(raw: dict[str, Any]) -> WatchDefinition:
    """Parse a watch's definition. Raises InvalidWatch."""
    values = {key.lower(): value if key.lower() in ("args", "tag") else to_scalar(value) for key, value in raw.items()}
    settings = {key: value for key, value in values.items() if value not in (None, "")}
    kind = settings.get("type", "")
    if not isinstance(kind, str):
        raise InvalidWatch(f"type: expected a string, got {kind!r}")
    parameters = {
        key: _validate_parameter(key, value)
        for key, value in settings.items()
        if key not in HANDLER_KEYS | _TENANT_KEYS
    }
    return WatchDefinition(
        kind,
        create_query(kind, parameters),
        _read_string(settings, "datacenter"),
        _read_string(settings, "token"),
        _parse_handler(settings),
        _read_namespace(settings),
    )


def _read_string(settings: dict[str, Any], key: str) -> str:
    value = settings.get(key, "")
    if not isinstance(value, str):
        raise InvalidWatch(f"{key}: expected a string, got {value!r}")
    return value


def _read_namespace(settings: dict[str, Any]) -> str:
    if problem := partition_problem(settings.get("partition")):
        raise InvalidWatch(f"partition: {problem}")
    namespace = _read_string(settings, "namespace")
    try:
        check_name(namespace, may_be_any=True)
    except InvalidNamespace as error:
        raise InvalidWatch(error.text) from None
    return namespace


def _validate_parameter(key: str, value: Any) -> Any:
    if key == "tag":
        tags = [value] if isinstance(value, str) else value
        if not isinstance(tags, list) or not all(isinstance(tag, str) for tag in tags):
            raise InvalidWatch(f"tag: expected a string or a list of strings, got {value!r}")
        return tags
    if key in ("passingonly", "stale") and isinstance(value, bool):
        return str(value).lower()
    if not isinstance(value, str):
        raise InvalidWatch(f"{key}: expected a string, got {value!r}")
    return value


def _parse_handler(settings: dict[str, Any]) -> ScriptHandler | HttpHandler:
    kind = settings.get("handler_type") or ("http" if "http_handler_config" in settings else "script")
    if kind == "script":
        if "http_handler_config" in settings:
            raise InvalidWatch('http_handler_config needs handler_type = "http"')
        return _parse_script_handler(settings)
    if kind != "http":
        raise InvalidWatch(f"Handler type '{kind}' not recognized")
    if "args" in settings or "handler" in settings:
        raise InvalidWatch("Only one watch handler allowed: args or handler beside an http handler")
    return _parse_http_handler(settings.get("http_handler_config"))


def _parse_script_handler(settings: dict[str, Any]) -> ScriptHandler:
    words, line = settings.get("args"), settings.get("handler")
    if words is not None and line is not None:
        raise InvalidWatch("Only one watch handler allowed: args or handler")
    if isinstance(words, str):
        return ScriptHandler((words,), False)
    if words is not None:
        if not isinstance(words, list) or not words or not all(isinstance(word, str) for word in words):
            raise InvalidWatch(f"args: expected a list of strings, got {words!r}")
        return ScriptHandler(tuple(words), False)
    if line is None:
        raise InvalidWatch("Must define a watch handler")
    if not isinstance(line, str):
        raise InvalidWatch(f"handler: expected a string, got {line!r}")
    return ScriptHandler((line,), True)


def _parse_http_handler(config: Any) -> HttpHandler:
    if not isinstance(config, dict):
        raise InvalidWatch("http_handler_config: expected a stanza with a path")
    config = {key.lower(): to_scalar(value) for key, value in config.items() if value is not None}
    url = config.get("path")
    if not isinstance(url, str) or not url:
        raise InvalidWatch("Requires 'path' to be set in http_handler_config")
    url = fill_empty_host(url)
    try:
        parts = urlsplit(url)
        is_valid = parts.scheme in ("http", "https") and bool(parts.hostname) and (parts.port is None or parts.port > 0)
    except ValueError:
        is_valid = False
    if not is_valid:
        raise InvalidWatch(f"http_handler_config.path: {strip_credentials(url)!r} is not an http or https URL")
    method = config.get("method") or "POST"
    if not isinstance(method, str) or not method.isascii() or not method.replace("-", "").isalpha():
        raise InvalidWatch(f"http_handler_config.method: {method!r} is not a method")
    timeout = config.get("timeout", "")
    try:
        seconds = parse_duration(timeout) / SECOND if timeout else DEFAULT_TIMEOUT
    except (DurationError, TypeError, AttributeError):
        raise InvalidWatch(f"http_handler_config.timeout: {timeout!r} is not a duration") from None
    if seconds <= 0:
        raise InvalidWatch("http_handler_config.timeout must be above zero")
    skip = config.get("tls_skip_verify", False)
    if not isinstance(skip, bool):
        raise InvalidWatch(f"http_handler_config.tls_skip_verify: expected true or false, got {skip!r}")
    return HttpHandler(url, method.upper(), _parse_headers(config.get("header")), seconds, not skip)


def _parse_headers(raw: Any) -> tuple[tuple[str, str], ...]:
    if raw is None:
        return ()
    if not isinstance(raw, dict):
        raise InvalidWatch(f"http_handler_config.header: expected a map, got {raw!r}")
    headers = []
    for name, values in raw.items():
        if values is None:
            continue
        for value in [values] if isinstance(values, str) else values if isinstance(values, list) else [None]:
            if not isinstance(value, str) or any(character < " " for character in name + value.replace("\t", " ")):
                raise InvalidWatch(f"http_handler_config.header.{name}: expected a list of strings")
            headers.append((str(name), value))
    return tuple(headers)
