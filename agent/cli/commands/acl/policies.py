"""`acl policy`."""

from agent.cli.client import create_client
from agent.cli.commands.acl.common import (
    fetch_by_name,
    print_object,
    require_flags,
    resolve_id,
    resolve_object_id,
)
from agent.cli.commands.acl.output import POLICY, POLICY_IN_LIST, Row, format_policies, format_policy
from agent.cli.errors import CommandError
from agent.cli.flags import Flags, limit_arguments
from agent.cli.input_values import read_value


def create(flags: Flags) -> int:
    """Create a policy."""
    limit_arguments(flags)
    require_flags(flags, "name")
    body: Row = {"Name": flags["name"], "Description": flags["description"]}
    body |= {"Datacenters": flags["valid-datacenter"] or None, "Rules": read_value(flags["rules"], "rules")}
    return print_object(flags, create_client(flags).put("/v1/acl/policy", body), POLICY, format_policy)


def read(flags: Flags) -> int:
    """Show a policy."""
    limit_arguments(flags)
    api = create_client(flags)
    if flags["name"] and not flags["id"]:
        return print_object(flags, fetch_by_name(api, "policy", flags["name"]), POLICY, format_policy)
    return print_object(
        flags, api.get(f"/v1/acl/policy/{resolve_object_id(flags, api, 'policies')}"), POLICY, format_policy
    )


def update(flags: Flags) -> int:
    """Change the given fields of a policy, or with -no-merge all of them."""
    limit_arguments(flags)
    if not flags["id"] and not flags["name"]:
        raise CommandError("Cannot update a policy without specifying -id or -name")
    api = create_client(flags).without_stale()
    rules = None if flags["rules"] is None else read_value(flags["rules"], "rules")
    if flags["id"]:
        existing: Row = {"ID": resolve_id(api, "policies", flags["id"])}
    else:
        existing = fetch_by_name(api, "policy", flags["name"])
    changes = {
        "Name": flags["name"] or None,
        "Description": flags["description"],
        "Rules": rules,
        "Datacenters": flags["valid-datacenter"] or None,
    }
    if flags["no-merge"]:
        existing = {"ID": existing["ID"], "Name": flags["name"], "Description": "", "Rules": "", "Datacenters": None}
    elif flags["id"]:
        existing = api.get(f"/v1/acl/policy/{existing['ID']}")
    body = {key: existing.get(key) for key in ("ID", "Name", "Description", "Rules", "Datacenters")}
    body |= {key: value for key, value in changes.items() if value is not None}
    return print_object(flags, api.put(f"/v1/acl/policy/{body['ID']}", body), POLICY, format_policy)


def list_all(flags: Flags) -> int:
    """List the policies."""
    limit_arguments(flags)
    return print_object(flags, create_client(flags).get("/v1/acl/policies") or [], POLICY_IN_LIST, format_policies)


def delete(flags: Flags) -> int:
    """Delete a policy."""
    limit_arguments(flags)
    api = create_client(flags)
    policy_id = resolve_object_id(flags, api, "policies")
    api.call("DELETE", f"/v1/acl/policy/{policy_id}")
    print(f'Policy "{policy_id}" deleted successfully')
    return 0
