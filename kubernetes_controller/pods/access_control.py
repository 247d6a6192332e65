"""Sets up the auth method with which Pods log in, by having the servers verify their service accounts.

`account_policies` decides which services they may act as. The controller compares the method regularly,
so upgrades take effect and deleted objects are restored.
"""

import json
from pathlib import Path
from typing import Any, NamedTuple

from http_client.api.client import AsyncApiClient
from http_client.api.protocol import ApiError
from kubernetes_controller.pods.login_hold import hold_new_method
from model.errors import ACLDisabled
from model.scrapes import METRICS_AGENT

_DNS_POLICY = "lictor-dns"
_DNS_RULES = 'node_prefix "" { policy = "read" }\nservice_prefix "" { policy = "read" }\n'
_METRICS_POLICY = "lictor-open-metrics"
_METRICS_RULES = f'agent "{METRICS_AGENT}" {{ policy = "read" }}\n'
_ANONYMOUS_TOKEN = "00000000-0000-0000-0000-000000000002"
_FORMER_DESCRIPTION = "Service accounts of Kubernetes, kept by lictor's controller"
"""The auth method description written by older controllers, which did not distinguish Kubernetes clusters."""
_FORMER_RULE = {
    "Description": "A service account is the service of its name",
    "BindType": "service",
    "BindName": "${serviceaccount.name}",
}
"""The old binding rule, which mapped an account `web` in any namespace to the service `web`."""


class Reviewer(NamedTuple):
    """How the servers reach the API server for token reviews."""

    url: str
    authority: str
    token: str
    directory: Path | None = None
    """Where that is mounted. Kubernetes writes another token there if its Secret is replaced."""

    def reload(self) -> "Reviewer":
        """Return the current credential; the earlier one while the Secret is empty."""
        if self.directory is None:
            return self
        try:
            return load_reviewer(self.directory, self.url)
        except OSError:
            return self


def load_reviewer(directory: Path, url: str) -> Reviewer:
    """Load the credential of the account that may review tokens. Raises OSError."""
    return Reviewer(url, (directory / "ca.crt").read_text(), (directory / "token").read_text().strip(), directory)


async def is_acl_enabled(cluster: AsyncApiClient) -> bool:
    """Return whether ACLs are enabled in the cluster. Raises ApiError when it cannot be reached."""
    try:
        await cluster.get("/v1/acl/token/self")
    except ApiError as error:
        if isinstance(error.cause, ACLDisabled):
            return False
        raise
    return True


async def allow_logins(
    cluster: AsyncApiClient, name: str, kubernetes: str, reviewer: Reviewer, has_accounts: bool = True
) -> None:
    """Write the auth method `name` of the Kubernetes cluster `kubernetes`. Raises ApiError.

    With `has_accounts`, its tokens record their service accounts.
    """
    method = {
        "Name": name,
        "Type": "kubernetes",
        "Description": f"Service accounts of the Kubernetes cluster {kubernetes}, kept by lictor's controller",
        "Config": {
            "Host": reviewer.url,
            "CACert": reviewer.authority,
            "ServiceAccountJWT": reviewer.token,
            **({"AccountIdentities": True} if has_accounts else {}),
        },
    }
    existing = await cluster.get(f"/v1/acl/auth-method/{name}")
    if existing is None:
        await hold_new_method(cluster, name)
        await cluster.put("/v1/acl/auth-method", method)
    elif existing["Description"] != method["Description"] and not _is_former(existing, reviewer):
        raise ApiError(
            f"the auth method {name!r} already exists and is used for something else ({existing['Description']!r}): "
            "give this cluster one of its own with -auth-method, or delete that one",
            409,
        )
    elif any(existing.get(key) != value for key, value in method.items()):
        await cluster.put(f"/v1/acl/auth-method/{name}", method)
    for rule in await cluster.get("/v1/acl/binding-rules", authmethod=name) or ():
        if all(rule.get(key) == value for key, value in _FORMER_RULE.items()):
            await cluster.call("DELETE", f"/v1/acl/binding-rule/{rule['ID']}")
    await _grant_anonymous(cluster, _DNS_POLICY, "What DNS may tell anybody", _DNS_RULES)  # Queries have no token.


def discovery_rules(has_namespaces: bool) -> dict[str, Any]:
    """Return the rules for reading all nodes and services, in JSON form.

    A block for namespaces must not be written before they are enabled: it would be an obstacle to that.
    """
    rules = {kind: {"": {"policy": "read"}} for kind in ("node_prefix", "service_prefix")}
    return {**rules, "namespace_prefix": {"": rules}} if has_namespaces else rules


async def extend_anonymous_dns(cluster: AsyncApiClient) -> None:
    """Let DNS answer for all namespaces, unless an operator has changed its policy. Raises ApiError."""
    policy = await cluster.get(f"/v1/acl/policy/name/{_DNS_POLICY}")
    if policy is not None and policy["Rules"] == _DNS_RULES:
        body = {"Name": _DNS_POLICY, "Description": policy["Description"], "Rules": json.dumps(discovery_rules(True))}
        await cluster.put(f"/v1/acl/policy/{policy['ID']}", body)


async def grant_role(
    cluster: AsyncApiClient, method: str, account: tuple[str, str], name: str, description: str, rules: str
) -> None:
    """Grant `rules` to the logins of a service account, given by namespace and name.

    Writes a policy and a role called `name`, and a binding rule. Raises ApiError.
    """
    policy = await cluster.get(f"/v1/acl/policy/name/{name}")
    if policy is None or policy["Rules"] != rules:
        path = "/v1/acl/policy" if policy is None else f"/v1/acl/policy/{policy['ID']}"
        policy = await cluster.put(path, {"Name": name, "Description": description, "Rules": rules})
    role = await cluster.get(f"/v1/acl/role/name/{name}")
    if role is None:
        await cluster.put(
            "/v1/acl/role", {"Name": name, "Description": description, "Policies": [{"ID": policy["ID"]}]}
        )
    elif not any(link["ID"] == policy["ID"] for link in role.get("Policies") or ()):
        links = [*(role.get("Policies") or ()), {"ID": policy["ID"]}]
        await cluster.put(f"/v1/acl/role/{role['ID']}", {**role, "Policies": links})
    rule = {"AuthMethod": method, "BindType": "role", "BindName": name, "Selector": account_selector(*account)}
    existing = await cluster.get("/v1/acl/binding-rules", authmethod=method) or ()
    if not any(rule.items() <= candidate.items() for candidate in existing):
        await cluster.put("/v1/acl/binding-rule", {**rule, "Description": description})


def account_selector(namespace: str, account: str) -> str:
    """Return the selector of a binding rule for one service account."""
    return f'serviceaccount.namespace == "{namespace}" and serviceaccount.name == "{account}"'


def _is_former(method: dict[str, Any], reviewer: Reviewer) -> bool:
    """Return whether an earlier version wrote this auth method, for this same Kubernetes cluster."""
    return bool(method["Description"] == _FORMER_DESCRIPTION and method["Config"].get("CACert") == reviewer.authority)


async def open_metrics(cluster: AsyncApiClient, is_open: bool) -> None:
    """Let anybody read the agents' metrics, as scrapes by annotations have no token; or end that. Raises ApiError."""
    if is_open:
        await _grant_anonymous(cluster, _METRICS_POLICY, "Prometheus scrapes without a token", _METRICS_RULES)
    elif (policy := await cluster.get(f"/v1/acl/policy/name/{_METRICS_POLICY}")) is not None:
        await cluster.call("DELETE", f"/v1/acl/policy/{policy['ID']}")


async def _grant_anonymous(cluster: AsyncApiClient, name: str, description: str, rules: str) -> None:
    """Give the anonymous token a policy. The rules of one that exists are the operator's."""
    policy = await cluster.get(f"/v1/acl/policy/name/{name}")
    if policy is None:
        policy = await cluster.put("/v1/acl/policy", {"Name": name, "Description": description, "Rules": rules})
    anonymous: dict[str, Any] = await cluster.get(f"/v1/acl/token/{_ANONYMOUS_TOKEN}")
    policies = anonymous.get("Policies") or []
    if not any(link["Name"] == name for link in policies):
        kept_fields = ("Description", "Roles", "ServiceIdentities", "NodeIdentities")
        token = {key: anonymous[key] for key in kept_fields if key in anonymous}
        token["Policies"] = [*policies, {"ID": policy["ID"]}]
        await cluster.put(f"/v1/acl/token/{_ANONYMOUS_TOKEN}", token)
