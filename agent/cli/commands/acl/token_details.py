"""The text output of `acl token read -expanded`: all rules of a token, and the agent's defaults."""

from agent.cli.commands.acl.output import Row, format_datacenters, format_templated_policy, format_token_fields
from agent.cli.terminal import printable

_LAYER = "Authorizer Layer"
_NAMESPACE_DEFAULTS = f"{_LAYER} 1: Token Namespace's Defaults (Inherited)"
_DEFAULTS = f"{_LAYER} 2: Agent Configuration Defaults (Inherited)"


def format_expanded_token(row: Row, meta: bool = False) -> list[str]:
    """Format an expanded token: its policies and roles, the defaults of its namespace, and the agent's."""
    return [
        *format_token_fields(row, meta),
        *_format_holder(row, row),
        f"=== End of {_LAYER} 0: Token ===",
        *_format_namespace_defaults(row),
        f"=== Start of {_DEFAULTS} ===",
        "Description: Defaults of the agent that responded; other agents may have different ones",
        f'Resolved By Agent: "{row.get("ResolvedByAgent", "")}"',
        "",
        f"Default Policy: {row.get('AgentACLDefaultPolicy', '')}",
        "\tDescription: Applies where no rule above matches (default_policy of the agent's configuration)",
        "",
        f"Down Policy: {row.get('AgentACLDownPolicy', '')}",
        "\tDescription: Applies while the primary datacenter cannot resolve the token (down_policy of the agent's "
        "configuration)",
        "",
        "",
    ]


def _format_namespace_defaults(token: Row) -> list[str]:
    policies, roles = (
        [{"ID": one} for one in token.get(f"NamespaceDefault{kind}IDs") or ()] for kind in ("Policy", "Role")
    )
    if not policies and not roles:
        return []
    return [
        f"=== Start of {_NAMESPACE_DEFAULTS} ===",
        f'Description: Apply to all tokens of the namespace "{token["Namespace"]}" where no rule above matches',
        "",
        *_format_holder({"Namespace": "default", "Policies": policies, "Roles": roles}, token),
        f"=== End of {_NAMESPACE_DEFAULTS} ===",
    ]


def _format_holder(holder: Row, token: Row) -> list[str]:
    """Format the policies, identities and roles of a token or a namespace; the expanded `token` has their rules."""
    expanded = token.get("ExpandedPolicies") or ()
    policies = {item["ID"]: item for item in expanded if item.get("Namespace") == holder.get("Namespace")}
    roles = {item["ID"]: item for item in token.get("ExpandedRoles") or ()}
    lines = _format_grants(holder, policies, "")
    linked = [roles[link["ID"]] for link in holder.get("Roles") or () if link["ID"] in roles]
    if linked:
        lines.append("Roles:")
        for role in linked:
            lines += [f"\tRole Name: {role['Name']}", f"\t\tID: {role['ID']}"]
            lines += [f"\t\tDescription: {role['Description']}", *_format_grants(role, policies, "\t\t")]
    return lines


def _format_grants(row: Row, policies: dict[str, Row], indent: str) -> list[str]:
    """Format the policies and identities of a token or role, with their rules."""
    lines = []
    policy_rows = [policies[link["ID"]] for link in row.get("Policies") or () if link["ID"] in policies]
    if policy_rows:
        lines.append(f"{indent}Policies:")
        for item in policy_rows:
            lines += [f"{indent}\tPolicy Name: {item['Name']}", f"{indent}\t\tID: {item['ID']}"]
            lines += _format_rules(item["Description"], item["Rules"], indent)
    if row.get("ServiceIdentities"):
        lines.append(f"{indent}Service Identities:")
        for item in row["ServiceIdentities"]:
            lines.append(f"{indent}\tName: {item['ServiceName']} (Datacenters: {format_datacenters(item)})")
            lines += _format_synthetic_policy(
                policies, f'synthetic policy for service identity "{item["ServiceName"]}"', indent
            )
    if row.get("NodeIdentities"):
        lines.append(f"{indent}Node Identities:")
        for item in row["NodeIdentities"]:
            lines.append(f"{indent}\tName: {item['NodeName']} (Datacenter: {item['Datacenter']})")
            lines += _format_synthetic_policy(
                policies, f'synthetic policy for node identity "{item["NodeName"]}"', indent
            )
    if row.get("TemplatedPolicies"):
        lines.append(f"{indent}Templated Policies:")
        for item in row["TemplatedPolicies"]:
            lines.append(f"{indent}\t{format_templated_policy(item)}")
            description = f"synthetic policy generated from templated policy: {item['TemplateName']}"
            lines += _format_synthetic_policy(
                policies, description, indent, (item.get("TemplateVariables") or {}).get("Name", "")
            )
    return lines


def _format_synthetic_policy(policies: dict[str, Row], description: str, indent: str, name: str = "") -> list[str]:
    """Format the policy of an identity; the agent includes it, and its description names the identity."""
    found = (policy for policy in policies.values() if policy["Description"] == description)
    rules = [policy["Rules"] for policy in found if not name or f'"{name}"' in policy["Rules"]]
    return _format_rules(description, rules[0].strip("\n") if rules else "", indent)


def _format_rules(description: str, rules: str, indent: str) -> list[str]:
    inner = [f"{indent}\t\t\t{line}" for line in rules.split("\n")]
    return [f"{indent}\t\tDescription: {printable(description)}", f"{indent}\t\tRules:", *inner, ""]
