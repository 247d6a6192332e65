"""`acl token`."""

import sys
from typing import Any

from agent.cli.client import create_client
from agent.cli.commands.acl.common import (
    merge_links,
    merge_node_identities,
    merge_service_identities,
    parse_node_identities,
    parse_service_identities,
    print_object,
    resolve_id,
    resolve_links,
)
from agent.cli.commands.acl.output import EXPANDED, TOKEN, TOKEN_IN_LIST, Row, format_token, format_tokens
from agent.cli.commands.acl.templates import check_variables_are_used, merge_templated_policies, templated_policies
from agent.cli.commands.acl.token_details import format_expanded_token
from agent.cli.errors import CommandError
from agent.cli.flags import Flags, limit_arguments
from http_client.api.blocking import ApiClient
from model.go.durations import format_duration

_TEMPLATED = ("templated-policy", "templated-policy-file")
_GRANTS = ("policy-name", "policy-id", "role-name", "role-id", "service-identity", "node-identity", *_TEMPLATED)
_PRESERVED_FIELDS = (
    "AccessorID",
    "SecretID",
    "Description",
    "Policies",
    "Roles",
    "ServiceIdentities",
    "NodeIdentities",
    "TemplatedPolicies",
    "Local",
    "AuthMethod",
    "ExpirationTime",
)
"""The fields that an update copies from the existing token, as the API replaces all of it."""


_GRANT_FLAGS = (
    (("policy-name", "policy-id"), "merge-policies"),
    (("role-name", "role-id"), "merge-roles"),
    (("service-identity",), "merge-service-identities"),
    (("node-identity",), "merge-node-identities"),
    (_TEMPLATED, ""),
)
"""The flags for each kind of grant (each also exists with `append-`), and the deprecated flag to keep existing ones."""


def _warn(text: str) -> None:
    print(f"Warning: {text}", file=sys.stderr)


def _resolve_token_id(flags: Flags, api: ApiClient) -> str:
    text = flags["accessor-id"] or flags["id"]
    if flags["id"]:
        _warn("-id is a deprecated alias of -accessor-id")
    if not text:
        raise CommandError("Must specify the -accessor-id parameter")
    return resolve_id(api, "tokens", text)


def create(flags: Flags) -> int:
    """Create a token."""
    limit_arguments(flags)
    if not any(flags[name] for name in _GRANTS):
        raise CommandError(f"Cannot create a token that grants nothing: specify one of -{', -'.join(_GRANTS)}")
    check_variables_are_used(flags, *_TEMPLATED)
    services, nodes, templated = (
        parse_service_identities(flags),
        parse_node_identities(flags),
        templated_policies(flags),
    )
    api = create_client(flags)
    body: Row = {
        "Description": flags["description"],
        "Local": flags["local"],
        "Policies": resolve_links(flags, api, "policies"),
        "Roles": resolve_links(flags, api, "roles"),
        "ServiceIdentities": services,
        "NodeIdentities": nodes,
    }
    body |= {"TemplatedPolicies": templated} if templated else {}  # Older agents reject the field.
    body |= {"AccessorID": flags["accessor"]} if flags["accessor"] else {}
    body |= {"SecretID": flags["secret"]} if flags["secret"] else {}
    # Zero means no expiry; negative values are rejected by the servers.
    body |= {"ExpirationTTL": format_duration(flags["expires-ttl"])} if flags["expires-ttl"] else {}
    return print_object(flags, api.put("/v1/acl/token", body), TOKEN, format_token)


def read(flags: Flags) -> int:
    """Show a token; with -expanded, also its rules."""
    limit_arguments(flags)
    api = create_client(flags)
    if flags["self"]:
        if flags["accessor-id"] or flags["id"]:
            raise CommandError("Cannot use -self with -accessor-id")
        row = api.get("/v1/acl/token/self")
        accessor, api = row["AccessorID"], api.within(row.get("Namespace", ""))
    else:
        row, accessor = None, _resolve_token_id(flags, api)
    if flags["expanded"]:  # Not supported by `token/self`.
        return print_object(flags, api.get(f"/v1/acl/token/{accessor}", expanded=True), EXPANDED, format_expanded_token)
    return print_object(flags, row or api.get(f"/v1/acl/token/{accessor}"), TOKEN, format_token)


def update(flags: Flags) -> int:
    """Update a token. The given grants replace those of the same kind; appended ones are added."""
    limit_arguments(flags)
    for names, merge in _GRANT_FLAGS:
        added = any(flags[f"append-{name}"] for name in names)
        if added and any(flags[name] for name in names):
            raise CommandError(f"Cannot use -append-{names[0]} together with -{names[0]}")
        if merge and flags[merge]:
            _warn(f"-{merge} is deprecated: use -append-{names[0]}")
    services = parse_service_identities(flags), parse_service_identities(flags, "append-service-identity")
    nodes = parse_node_identities(flags), parse_node_identities(flags, "append-node-identity")
    check_variables_are_used(flags, *_TEMPLATED, *(f"append-{name}" for name in _TEMPLATED))
    templated = templated_policies(flags), templated_policies(flags, "append-")
    api = create_client(flags).without_stale()
    accessor = _resolve_token_id(flags, api)
    policies, roles = (
        (resolve_links(flags, api, kind), resolve_links(flags, api, kind, "append-")) for kind in ("policies", "roles")
    )
    existing: Row = api.get(f"/v1/acl/token/{accessor}")
    preserved = {key: existing[key] for key in _PRESERVED_FIELDS if existing.get(key) is not None}

    def merge_grants(name: str, grants: tuple[list[Row], list[Row]], merge: str, join: Any) -> list[Row]:
        replacements, added = grants
        is_kept = not replacements or (merge and flags[merge])
        merged: list[Row] = join(existing.get(name), replacements + added) if is_kept else replacements
        return merged

    body = preserved | {
        "Description": flags["description"] or existing.get("Description", ""),
        "Policies": merge_grants("Policies", policies, "merge-policies", merge_links),
        "Roles": merge_grants("Roles", roles, "merge-roles", merge_links),
        "ServiceIdentities": merge_grants(
            "ServiceIdentities", services, "merge-service-identities", merge_service_identities
        ),
        "NodeIdentities": merge_grants("NodeIdentities", nodes, "merge-node-identities", merge_node_identities),
    }
    if any(templated):
        body["TemplatedPolicies"] = merge_grants("TemplatedPolicies", templated, "", merge_templated_policies)
    return print_object(flags, api.put(f"/v1/acl/token/{existing['AccessorID']}", body), TOKEN, format_token)


def clone(flags: Flags) -> int:
    """Create a token with the grants of another."""
    limit_arguments(flags)
    api = create_client(flags)
    body = {"Description": flags["description"]} if flags["description"] else {}
    return print_object(
        flags, api.put(f"/v1/acl/token/{_resolve_token_id(flags, api)}/clone", body), TOKEN, format_token
    )


def list_all(flags: Flags) -> int:
    """List the tokens."""
    limit_arguments(flags)
    return print_object(flags, create_client(flags).get("/v1/acl/tokens") or [], TOKEN_IN_LIST, format_tokens)


def delete(flags: Flags) -> int:
    """Delete a token."""
    limit_arguments(flags)
    api = create_client(flags)
    accessor_id = _resolve_token_id(flags, api)
    api.call("DELETE", f"/v1/acl/token/{accessor_id}")
    print(f'Token "{accessor_id}" deleted successfully')
    return 0
