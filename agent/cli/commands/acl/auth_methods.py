"""`acl auth-method` and `acl binding-rule`."""

import json
import sys

from agent.cli.client import create_client
from agent.cli.commands.acl.common import (
    fetch_object,
    print_object,
    require_flags,
    resolve_id,
)
from agent.cli.commands.acl.output import (
    METHOD,
    METHOD_IN_LIST,
    RULE,
    Row,
    format_method,
    format_methods,
    format_rule,
    format_rules,
)
from agent.cli.commands.acl.templates import parse_variables
from agent.cli.errors import CommandError
from agent.cli.flags import Flags, limit_arguments
from agent.cli.input_values import read_value
from http_client.api.blocking import ApiClient
from model.go.durations import format_duration

_KUBERNETES = {
    "Host": "kubernetes-host",
    "CACert": "kubernetes-ca-cert",
    "ServiceAccountJWT": "kubernetes-service-account-jwt",
}
"""Configuration keys of type kubernetes that have flags."""


# Auth methods


def _fields_from_flags(flags: Flags) -> Row:
    """Return the fields of an auth method that are set by flags, except its configuration."""
    fields = {"Description": flags["description"], "DisplayName": flags["display-name"]}
    fields["TokenLocality"] = flags["token-locality"]
    fields["MaxTokenTTL"] = format_duration(flags["max-token-ttl"]) if flags["max-token-ttl"] else ""
    fields["NamespaceRules"] = _namespace_rules(flags)
    return {key: value for key, value in fields.items() if value}


def _namespace_rules(flags: Flags) -> list[Row]:
    """Return the rule in the -namespace-rule flags, if any. Raises CommandError."""
    selector, namespace = flags["namespace-rule-selector"], flags["namespace-rule-bind-namespace"]
    if selector:
        require_flags(flags, "namespace-rule-bind-namespace")
    return [{"Selector": selector, "BindNamespace": namespace}] if namespace else []


def _parse_config(flags: Flags) -> Row:
    """Parse the configuration in -config. Raises CommandError."""
    try:
        config = json.loads(read_value(flags["config"], "config"))
    except (ValueError, RecursionError) as error:
        raise CommandError(f"Error parsing JSON for auth method config: {error}") from None
    if not isinstance(config, dict):
        raise CommandError("Error parsing JSON for auth method config: it must be an object")
    return config


def _kubernetes_config(flags: Flags) -> Row:
    """Return the configuration in the -kubernetes flags. Raises CommandError."""
    config = {key: read_value(flags[flag], f"-{flag}") for key, flag in _KUBERNETES.items() if flags[flag]}
    if config and flags["config"]:
        raise CommandError("Cannot use the -kubernetes flags together with -config")
    return config


def _complete_config(flags: Flags, kind: str) -> Row:
    """Return the complete configuration of a method. Raises CommandError."""
    kubernetes = _kubernetes_config(flags)
    if flags["config"]:
        return _parse_config(flags)
    if kind == "kubernetes":
        require_flags(flags, *_KUBERNETES.values())
    elif kubernetes:
        raise CommandError("The -kubernetes flags are for -type=kubernetes")
    return kubernetes


def create_method(flags: Flags) -> int:
    """Create an auth method."""
    limit_arguments(flags)
    require_flags(flags, "type", "name")
    body = {
        "Name": flags["name"],
        "Type": flags["type"],
        **_fields_from_flags(flags),
        "Config": _complete_config(flags, flags["type"]),
    }
    return print_object(flags, create_client(flags).put("/v1/acl/auth-method", body), METHOD, format_method)


def _fetch_method(api: ApiClient, name: str) -> Row:
    return fetch_object(api, f"/v1/acl/auth-method/{name}", "auth method", f'name "{name}"')


def read_method(flags: Flags) -> int:
    """Show an auth method."""
    limit_arguments(flags)
    require_flags(flags, "name")
    return print_object(flags, _fetch_method(create_client(flags), flags["name"]), METHOD, format_method)


def update_method(flags: Flags) -> int:
    """Change the given fields of an auth method, or with -no-merge all of them."""
    limit_arguments(flags)
    require_flags(flags, "name")
    api = create_client(flags).without_stale()
    existing = _fetch_method(api, flags["name"])
    body: Row = {"Name": existing["Name"], "Type": existing["Type"]}
    if flags["no-merge"]:
        body["Config"] = _complete_config(flags, existing["Type"])
    else:
        names = ("Description", "DisplayName", "TokenLocality", "MaxTokenTTL", "NamespaceRules")
        body |= {key: existing[key] for key in names if existing.get(key)}
        kubernetes = _kubernetes_config(flags)
        if kubernetes and existing["Type"] != "kubernetes":
            raise CommandError("The -kubernetes flags are for -type=kubernetes")
        body["Config"] = _parse_config(flags) if flags["config"] else {**(existing.get("Config") or {}), **kubernetes}
    body |= _fields_from_flags(flags)
    return print_object(flags, api.put(f"/v1/acl/auth-method/{existing['Name']}", body), METHOD, format_method)


def list_methods(flags: Flags) -> int:
    """List the auth methods."""
    limit_arguments(flags)
    return print_object(flags, create_client(flags).get("/v1/acl/auth-methods") or [], METHOD_IN_LIST, format_methods)


def delete_method(flags: Flags) -> int:
    """Delete an auth method, its binding rules, and the tokens of its logins."""
    limit_arguments(flags)
    require_flags(flags, "name")
    create_client(flags).call("DELETE", f"/v1/acl/auth-method/{flags['name']}")
    print(f'Auth method "{flags["name"]}" deleted successfully')
    return 0


# Binding rules


def _bind_vars(flags: Flags) -> Row:
    """Return a templated policy's variables as a field of the rule, if there are any. Raises CommandError."""
    variables = parse_variables(flags["bind-vars"], "bind-vars")
    return {"BindVars": variables} if variables else {}


_RULE_FLAGS = {"Description": "description", "BindType": "bind-type", "BindName": "bind-name", "Selector": "selector"}


def create_rule(flags: Flags) -> int:
    """Create a binding rule."""
    limit_arguments(flags)
    require_flags(flags, "method", "bind-type", "bind-name")
    body = {
        "AuthMethod": flags["method"],
        **{key: flags[flag] for key, flag in _RULE_FLAGS.items()},
        **_bind_vars(flags),
    }
    return print_object(flags, create_client(flags).put("/v1/acl/binding-rule", body), RULE, format_rule)


def _fetch_rule(flags: Flags, api: ApiClient) -> Row:
    require_flags(flags, "id")
    rule_id = resolve_id(api, "binding-rules", flags["id"])
    return fetch_object(api, f"/v1/acl/binding-rule/{rule_id}", "binding rule", f'ID "{rule_id}"')


def read_rule(flags: Flags) -> int:
    """Show a binding rule."""
    limit_arguments(flags)
    return print_object(flags, _fetch_rule(flags, create_client(flags)), RULE, format_rule)


def update_rule(flags: Flags) -> int:
    """Change the given fields of a binding rule, or with -no-merge all of them."""
    limit_arguments(flags)
    require_flags(flags, "id")
    if flags["no-merge"]:
        require_flags(flags, "bind-name")
    api = create_client(flags).without_stale()
    existing = _fetch_rule(flags, api)
    unchanged = {"BindType": "service"} if flags["no-merge"] else {key: existing.get(key, "") for key in _RULE_FLAGS}
    changed = {key: flags[flag] for key, flag in _RULE_FLAGS.items() if flags[flag]}
    if flags["selector"] == "" and unchanged.get("Selector"):  # An unset variable must not admit every login.
        print("Warning: an empty -selector keeps the rule's selector; -no-merge removes it", file=sys.stderr)
    body: Row = {"ID": existing["ID"], "AuthMethod": existing["AuthMethod"], **unchanged, **changed}
    if existing.get("BindVars") and not flags["no-merge"] and body["BindType"] == "templated-policy":
        body["BindVars"] = existing["BindVars"]
    body |= _bind_vars(flags)
    return print_object(flags, api.put(f"/v1/acl/binding-rule/{existing['ID']}", body), RULE, format_rule)


def list_rules(flags: Flags) -> int:
    """List all binding rules, or those of one method."""
    limit_arguments(flags)
    rows = create_client(flags).get("/v1/acl/binding-rules", authmethod=flags["method"]) or []
    return print_object(flags, rows, RULE, format_rules)


def delete_rule(flags: Flags) -> int:
    """Delete a binding rule."""
    limit_arguments(flags)
    require_flags(flags, "id")
    api = create_client(flags)
    rule_id = resolve_id(api, "binding-rules", flags["id"])
    api.call("DELETE", f"/v1/acl/binding-rule/{rule_id}")
    print(f'Binding rule "{rule_id}" deleted successfully')
    return 0
