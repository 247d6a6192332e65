"""Services and checks in the format of configuration files: HCL blocks, keys in any spelling, `args` for a script."""

import contextvars
import functools
import typing
from typing import Any, NamedTuple

from agent.config.definitions.services import parse_namespace
from agent.config.schema import fold_key, merge_values, to_scalar
from model.codec.wire import Field, Wire, fields_of, unwrap
from model.go.json import JsonError, from_json
from model.namespaces import Stored, partition_problem, spelled
from model.scoped_ids import ScopedID
from model.structs.catalog import CheckType, ExposeConfig, IdentitySelector, ServiceDefinition, Weights


class StandaloneCheck(NamedTuple):
    """A check defined outside a service; `service_id` is "" for a check of the node."""

    check: CheckType
    check_id: str
    name: str
    service_id: str
    token: str = ""
    namespace: Stored = ""

    @property
    def owner_key(self) -> ScopedID:
        """The key of its service."""
        return ScopedID(self.service_id, self.namespace)


def parse_service(raw: dict[str, Any]) -> ServiceDefinition:
    """Parse a service's definition. Raises JsonError, DefinitionError."""
    if (key := find_on_demand(raw)) is not None:
        from agent.config.definitions.on_demand import mark_on_demand, parse_on_demand

        definition = parse_service({name: value for name, value in raw.items() if name != key})
        return mark_on_demand(definition, parse_on_demand(raw[key]))
    # A reload may run in an HTTP request, whose context rejects namespaces until they are enabled.
    return contextvars.Context().run(from_json, ServiceDefinition, to_api_format(raw), style="agent")


def find_on_demand(raw: dict[str, Any]) -> str | None:
    """Return the key of a service's `on_demand` block as the file spells it, if there is one."""
    return next((key for key in raw if fold_key(key) == "ondemand"), None)


def parse_check(raw: dict[str, Any]) -> StandaloneCheck:
    """Parse a check's definition. Raises JsonError, DefinitionError."""
    fields = _convert_stanza(raw, CheckType)
    namespace = parse_namespace(_pop_namespace(fields))
    type_fields = {key: value for key, value in fields.items() if key not in ("ID", "ServiceID", "Token")}
    check_type = from_json(CheckType, type_fields, style="agent")
    name = str(fields.get("Name") or "")
    check_id = str(fields.get("ID") or check_type.check_id or name)
    service_id = str(fields.get("ServiceID") or "")
    if namespace and not service_id:
        raise JsonError("namespace: a check without a service_id belongs to the node, which all namespaces share")
    return StandaloneCheck(check_type, check_id, name, service_id, str(fields.get("Token") or ""), namespace)


def _pop_namespace(fields: dict[str, Any]) -> str:
    """Remove the namespace from the fields of a check, and return it. Raises JsonError."""
    namespace = fields.pop("Namespace", None) or ""
    if not isinstance(namespace, str):
        raise JsonError("namespace must be a string")
    return namespace


def to_api_format(raw: dict[str, Any]) -> dict[str, Any]:
    """Convert a service's definition in a file to the format of the agent's API. Raises JsonError."""
    fields = _convert_stanza(raw, ServiceDefinition)
    namespace = spelled(str(fields.get("Namespace") or ""))
    connect = fields.get("Connect")
    for service in (fields, connect.get("SidecarService") if isinstance(connect, dict) else None):
        for check in service.get("Checks", ()) if isinstance(service, dict) else ():
            if isinstance(check, dict) and _pop_namespace(check) not in ("", namespace):
                raise JsonError(f'check.namespace: a check must be in the namespace of its service, "{namespace}"')
    return fields


_FILE_NAMES = {"args": "ScriptArgs", "id": "ID", "namespace": "Namespace", "serviceid": "ServiceID", "token": "Token"}
"""Names in files that do not exist in the API, or have another meaning there."""


def _convert_stanza(raw: dict[str, Any], cls: type[Wire]) -> dict[str, Any]:
    """Return a stanza with the names of a struct, and each value in the shape of its field."""
    fields: dict[str, Field] = {fold_key(field.name): field for field in fields_of(cls)}
    converted: dict[str, Any] = {}
    checks: dict[str, list[Any]] = {}
    for key, value in raw.items():
        folded = fold_key(key)
        field = fields.get(folded)
        if cls is ServiceDefinition and folded in ("check", "checks"):
            items = value if isinstance(value, list) else [value]
            checks.setdefault(folded, []).extend(_convert_inline_check(item) for item in items if item is not None)
        elif folded == "partition" and cls in (ServiceDefinition, CheckType):
            if problem := partition_problem(_convert_value(value, str)):
                raise JsonError(f"partition: {problem}")
        elif folded == "identity" and field is not None and isinstance(value, list) and len(value) > 1:
            raise JsonError("identity must be one block; for another user, define another instance of the service")
        elif folded == "user" and cls is IdentitySelector and type(value) is int:
            converted["User"] = str(value)
        elif folded == "kind" and cls is ServiceDefinition and value == "typical":
            converted["Kind"] = ""
        elif folded == "port" and cls is ExposeConfig:
            continue  # It has no effect in Consul either.
        elif cls is Weights and value is None:
            continue  # Its default is not zero.
        elif field is not None:
            converted[field.name] = _convert_value(value, field.kind)
        else:
            # An unknown key keeps its spelling, for the error message.
            converted[_FILE_NAMES.get(folded, key)] = _convert_value(value, list[str] if folded == "args" else str)
    if checks:
        # IDs are numbered in this order, independent of that in the file.
        converted["Checks"] = [*checks.get("checks", ()), *checks.get("check", ())]
    return converted


def _convert_value(value: Any, kind: Any) -> Any:
    """Convert a value to the shape of a type.

    HCL, and JSON converted from it, may wrap single blocks or values in lists at any depth. Values that do not fit are
    kept, so that the error can name them.
    """
    kind, _ = unwrap(kind, [])
    origin = typing.get_origin(kind)
    is_stanza = isinstance(kind, type) and issubclass(kind, Wire)
    if origin is list:
        if isinstance(value, dict):
            value = [value]
        return [_convert_value(item, typing.get_args(kind)[0]) for item in value] if isinstance(value, list) else value
    if isinstance(value, list) and kind is not Any:
        if len(value) < 2:
            value = to_scalar(value)
        elif (is_stanza or origin is dict) and all(isinstance(item, dict) for item in value):
            return functools.reduce(merge_values, (_convert_value(block, kind) for block in value))
    if isinstance(value, dict) and is_stanza:
        return {**({"Passing": 1, "Warning": 1} if kind is Weights else {}), **_convert_stanza(value, kind)}
    if isinstance(value, dict) and origin is dict:
        return {key: _convert_value(item, typing.get_args(kind)[1]) for key, item in value.items()}
    if kind is int and isinstance(value, float):
        return int(value)  # As in Consul, a fraction is cut off.
    return value


def _convert_inline_check(raw: Any) -> Any:
    if not isinstance(raw, dict):
        return raw
    if "check_id" in raw:
        raise JsonError('invalid config key check.check_id: a check inside a service is named by its "id"')
    fields = _convert_stanza(raw, CheckType)
    if "ID" in fields:
        fields["CheckID"] = fields.pop("ID")
    for key in ("ServiceID", "Token"):  # Those of the enclosing service apply.
        fields.pop(key, None)
    return fields
