"""Validates the permissions of intentions, and the protocols of the services that have them.

Source: error texts as recorded from Consul 1.16.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from mesh.chains import L7_PROTOCOLS, protocol_of
from mesh.entries.traffic import count_set, methods_problem, regex_problem
from mesh.headers import line_problem
from mesh.lookup import Lookup
from model.errors import RpcError
from model.kinds import EntryKind
from model.structs.catalog import ServiceRef
from model.structs.config_entries import ServiceConfigEntry, ServiceIntentionsConfigEntry
from model.structs.intentions import IntentionHTTPHeaderPermission, IntentionHTTPPermission, IntentionPermission

WILDCARD = "*"
_ONE_CONDITION = "should only contain one of Present, Exact, Prefix, Suffix, or Regex"


def uppercase_methods(permissions: list[IntentionPermission] | None) -> list[IntentionPermission] | None:
    """Return permissions with their methods in the stored form."""

    def uppercase(permission: IntentionPermission) -> IntentionPermission:
        if permission.http is None or not permission.http.methods:
            return permission
        methods = [method.upper() for method in permission.http.methods]
        return replace(permission, http=replace(permission.http, methods=methods))

    return permissions and list(map(uppercase, permissions))


def check_permissions(destination: str, field: str, permissions: Iterable[IntentionPermission]) -> None:
    """Raise RpcError for the first problem in a source's permissions; `field` is their path."""
    for number, permission in enumerate(permissions):
        if destination == WILDCARD:
            raise RpcError(f"{field}.Permissions cannot be specified on intentions with wildcarded destinations")
        permission_field = f"{field}.Permissions[{number}]"
        if permission.action not in ("allow", "deny"):
            raise RpcError(f"{permission_field}.Action must be set to 'allow' or 'deny'")
        if permission.http is None:
            raise RpcError(f"{permission_field}.HTTP is required")
        if permission.http == IntentionHTTPPermission():
            raise RpcError(f"{permission_field}.HTTP should not be empty")
        problem = _http_problem(permission.http)
        if problem:
            raise RpcError(f"{permission_field}.HTTP{problem}")


def _http_problem(http: IntentionHTTPPermission) -> str:
    if count_set((http.path_exact, http.path_prefix, http.path_regex)) > 1:
        return " should only contain at most one of PathExact, PathPrefix, or PathRegex"
    for field, path in (("PathExact", http.path_exact), ("PathPrefix", http.path_prefix)):
        if path and not path.startswith("/"):
            return f".{field} doesn't start with '/': \"{path}\""
    if problem := regex_problem(http.path_regex):
        return f".PathRegex is invalid: {problem}"
    for number, header in enumerate(http.header or ()):
        problem = _header_problem(header)
        if problem:
            return f".Header[{number}]{problem}"
    problem = methods_problem(http.methods or ())
    return f".{problem}" if problem else ""


def _header_problem(header: IntentionHTTPHeaderPermission) -> str:
    if not header.name:
        return " missing required Name field"
    if problem := line_problem("Name", header.name):
        return f".{problem}"
    conditions = (header.present, header.exact, header.prefix, header.suffix, header.contains, header.regex)
    if count_set(conditions) != 1:
        return f" {_ONE_CONDITION}"
    if header.ignore_case and (header.present or header.regex):
        return " should set one of Exact, Prefix, Suffix, or Contains when using IgnoreCase"
    problem = regex_problem(header.regex)
    return f".Regex is invalid: {problem}" if problem else ""


def check_protocol(lookup: Lookup, service: ServiceRef) -> None:
    """Raise RpcError when a service's intentions have permissions, but it has no protocol that they apply to."""
    name, namespace = service.name, service.namespace
    entry = lookup(EntryKind.SERVICE_INTENTIONS, name, namespace)
    if not isinstance(entry, ServiceIntentionsConfigEntry) or not any(item.permissions for item in entry.sources or ()):
        return
    protocol = protocol_of(lookup, name, namespace=namespace)
    defaults = lookup(EntryKind.SERVICE_DEFAULTS, name, namespace)
    ports = (defaults.ports or ()) if isinstance(defaults, ServiceConfigEntry) else ()
    declared = (defaults.declared.ports or ()) if isinstance(defaults, ServiceConfigEntry) and defaults.declared else ()
    at_declared = (protocol_of(lookup, name, port.name, namespace) for port in declared)
    if not {protocol, *(port.protocol for port in ports), *at_declared} & L7_PROTOCOLS:
        raise RpcError(
            f'service "{service}" has protocol "{protocol}", which is incompatible with L7 intentions permissions'
        )
