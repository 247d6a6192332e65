"""`acl role`."""

from agent.cli.client import create_client
from agent.cli.commands.acl.common import (
    fetch_by_name,
    fetch_object,
    merge_links,
    merge_node_identities,
    merge_service_identities,
    parse_node_identities,
    parse_service_identities,
    print_object,
    require_flags,
    resolve_id,
    resolve_links,
    resolve_object_id,
)
from agent.cli.commands.acl.output import ROLE, Row, format_role, format_roles
from agent.cli.commands.acl.templates import check_variables_are_used, merge_templated_policies, templated_policies
from agent.cli.errors import CommandError
from agent.cli.flags import Flags, limit_arguments
from http_client.api.blocking import ApiClient

_TEMPLATED = ("templated-policy", "templated-policy-file")
_GRANTS = ("policy-name", "policy-id", "service-identity", "node-identity", *_TEMPLATED)


def create(flags: Flags) -> int:
    """Create a role."""
    limit_arguments(flags)
    require_flags(flags, "name")
    if not any(flags[name] for name in _GRANTS):
        raise CommandError(f"Cannot create a role that grants nothing: specify one of -{', -'.join(_GRANTS)}")
    check_variables_are_used(flags, *_TEMPLATED)
    services, nodes, templated = (
        parse_service_identities(flags),
        parse_node_identities(flags),
        templated_policies(flags),
    )
    api = create_client(flags)
    body = {
        "Name": flags["name"],
        "Description": flags["description"],
        "Policies": resolve_links(flags, api, "policies"),
        "ServiceIdentities": services,
        "NodeIdentities": nodes,
        **({"TemplatedPolicies": templated} if templated else {}),  # Older agents reject the field.
    }
    return print_object(flags, api.put("/v1/acl/role", body), ROLE, format_role)


def read(flags: Flags) -> int:
    """Show a role."""
    limit_arguments(flags)
    api = create_client(flags)
    if flags["name"] and not flags["id"]:
        return print_object(flags, fetch_by_name(api, "role", flags["name"]), ROLE, format_role)
    return print_object(flags, _fetch_role(api, resolve_object_id(flags, api, "roles")), ROLE, format_role)


def _fetch_role(api: ApiClient, role_id: str) -> Row:
    return fetch_object(api, f"/v1/acl/role/{role_id}", "role", f'ID "{role_id}"')


def update(flags: Flags) -> int:
    """Add policies and identities to a role, or with -no-merge replace them."""
    limit_arguments(flags)
    if not flags["id"]:
        raise CommandError("Cannot update a role without specifying the -id parameter")
    check_variables_are_used(flags, *_TEMPLATED, *(f"append-{name}" for name in _TEMPLATED))
    services, nodes = parse_service_identities(flags), parse_node_identities(flags)
    added = templated_policies(flags) + templated_policies(flags, "append-")
    api = create_client(flags).without_stale()
    role_id = resolve_id(api, "roles", flags["id"])
    policies = resolve_links(flags, api, "policies")
    existing: Row = {} if flags["no-merge"] else _fetch_role(api, role_id)
    if not flags["no-merge"]:
        services = merge_service_identities(existing.get("ServiceIdentities"), services)
    templated = merge_templated_policies(existing.get("TemplatedPolicies"), added)
    body = {
        "ID": role_id,
        "Name": flags["name"] or existing.get("Name", ""),
        "Description": flags["description"] or existing.get("Description", ""),
        "Policies": merge_links(existing.get("Policies"), policies),
        "ServiceIdentities": services,
        "NodeIdentities": merge_node_identities(existing.get("NodeIdentities"), nodes),
        **({"TemplatedPolicies": templated} if templated else {}),
    }
    return print_object(flags, api.put(f"/v1/acl/role/{role_id}", body), ROLE, format_role)


def list_all(flags: Flags) -> int:
    """List the roles."""
    limit_arguments(flags)
    return print_object(flags, create_client(flags).get("/v1/acl/roles") or [], ROLE, format_roles)


def delete(flags: Flags) -> int:
    """Delete a role."""
    limit_arguments(flags)
    api = create_client(flags)
    role_id = resolve_object_id(flags, api, "roles")
    api.call("DELETE", f"/v1/acl/role/{role_id}")
    print(f'Role "{role_id}" deleted successfully')
    return 0
