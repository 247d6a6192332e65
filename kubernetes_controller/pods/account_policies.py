"""The ACL policy of each service account, which allows the services of that account's Pods.

One binding rule links every login to the policy that is named after its account's UID. So rights can change while a Pod
runs, and neither an account of another cluster nor an annotation can have the same name.
"""

import asyncio
import json
import re
from collections.abc import Callable, Collection
from typing import Any, NamedTuple

from eventloop.fairness import checkpoint
from http_client.api.client import AsyncApiClient
from kubernetes_controller.client.informer import Informer, Key
from kubernetes_controller.client.objects import Pod, ServiceAccount
from kubernetes_controller.client.reconciler import ReconcileError
from kubernetes_controller.pods.access_control import discovery_rules
from kubernetes_controller.pods.tokens import PodTokens

Services = frozenset[tuple[str, str]]
"""Namespaces, in stored form, and names."""
_DESCRIPTION = "The services of the Kubernetes service account {}/{}, kept by lictor's controller"
_DESCRIBED = re.compile(_DESCRIPTION.format("([^/]+)", "([^/]+)"))


class _Policy(NamedTuple):
    id: str
    rules: str
    services: Services
    modify_index: int


def account_rules(services: Collection[tuple[str, str]], has_namespaces: bool) -> str:
    """Return the rules that a service identity of each service would give, with discovery in all namespaces."""
    rules: dict[str, Any] = discovery_rules(has_namespaces) if services else {}
    for namespace, name in sorted(services):
        if namespace and not has_namespaces:
            continue  # Such a block would be an obstacle to enabling them.
        block = rules.setdefault("namespace", {}).setdefault(namespace, {}) if namespace else rules
        block.setdefault("service", {}).update({key: {"policy": "write"} for key in (name, f"{name}-sidecar-proxy")})
    return json.dumps(rules, indent=1) if rules else ""


def _parse_services(text: str) -> Services:
    """Return the services of `account_rules`; none for other rules."""
    try:
        rules = json.loads(text)
        blocks = {"": rules, **rules.get("namespace", {})}
        return frozenset(
            (namespace, name)
            for namespace, block in blocks.items()
            for name in block.get("service", ())
            if f"{name}-sidecar-proxy" in block["service"]
        )
    except (ValueError, AttributeError, TypeError):
        return frozenset()


class AccountPolicies:
    """Rights are added at once, and removed by `revoke_unused`, so that Pods that come and go cause no writes."""

    def __init__(
        self,
        cluster: AsyncApiClient,
        method: str,
        accounts: Informer[ServiceAccount],
        tokens: PodTokens,
        has_namespaces: Callable[[], bool],
    ) -> None:
        """Without a `method`, ACLs are disabled and nothing is written."""
        self._cluster = cluster
        self._method = method
        self._accounts = accounts
        self.tokens = tokens
        self._has_namespaces = has_namespaces
        self._needs: dict[Key, dict[str, Services]] = {}
        """By account and name of the Pod."""
        self._account_of: dict[Key, Key] = {}
        """By Pod."""
        self._policies: dict[Key, dict[str, _Policy]] = {}
        """By account and its UID: Pods may outlive an account that is deleted and created again."""
        self._lock = asyncio.Lock()

    @property
    def _prefix(self) -> str:
        return f"{self._method}-account-"

    def set_needs(self, pod: Pod, services: Services) -> None:
        """Record the services that a Pod acts as."""
        self.release(pod.metadata.key)
        if self._method and services:
            key = self._account_of[pod.metadata.key] = pod.metadata.namespace, pod.spec.service_account_name
            self._needs.setdefault(key, {})[pod.metadata.name] = services

    async def grant(self, pod: Pod) -> None:
        """Give a Pod's account what `set_needs` recorded. Raises ApiError, ReconcileError."""
        if (key := self._account_of.get(pod.metadata.key)) is None:
            return
        account, services = self._accounts.get(key), self._needs[key][pod.metadata.name]
        uids = {*self._policies.get(key, ()), *([account.metadata.uid] if account is not None else ())}
        if not uids:
            raise ReconcileError(f"its service account {key[1]!r} does not exist")
        for uid in uids:
            if not self._allows(key, uid, services):
                async with self._lock:
                    policy = self._policies.get(key, {}).get(uid)
                    await self._write(key, uid, self._needed(key) | (policy.services if policy else frozenset()))
        if account is not None:
            await self.tokens.link_policy(pod, self._policies[key][account.metadata.uid].id)

    def has_right(self, pod: Pod, service: tuple[str, str]) -> bool:
        """Return whether a Pod's account may act as a service already."""
        policies = self._policies.get((pod.metadata.namespace, pod.spec.service_account_name), {})
        return not self._method or any(service in policy.services for policy in policies.values())

    def release(self, pod: Key) -> None:
        """Record that a Pod needs no rights any more."""
        if (key := self._account_of.pop(pod, None)) is not None:
            del self._needs[key][pod[1]]
            if not self._needs[key]:
                del self._needs[key]

    def _needed(self, key: Key) -> Services:
        return frozenset[tuple[str, str]]().union(*self._needs.get(key, {}).values())

    def _allows(self, key: Key, uid: str, services: Services) -> bool:
        policy = self._policies.get(key, {}).get(uid)
        if policy is None or not services <= policy.services:
            return False
        return not self._has_namespaces() or '"namespace_prefix"' in policy.rules

    async def _write(self, key: Key, uid: str, services: Services) -> None:
        rules, policy = account_rules(services, self._has_namespaces()), self._policies.get(key, {}).get(uid)
        if policy is not None and policy.rules == rules:
            return
        if policy is not None:  # During the write, and if it fails, either version may be in force.
            self._policies[key][uid] = _Policy(policy.id, "?", policy.services & services, 0)
        elif (existing := await self._cluster.get(f"/v1/acl/policy/name/{self._prefix}{uid}")) is not None:
            policy = _Policy(existing["ID"], "?", frozenset(), 0)  # The response to an earlier write was lost.
        body = {"Name": self._prefix + uid, "Description": _DESCRIPTION.format(*key), "Rules": rules}
        row = await self._cluster.put("/v1/acl/policy" + (f"/{policy.id}" if policy is not None else ""), body)
        self._policies.setdefault(key, {})[uid] = _Policy(row["ID"], rules, services, row["ModifyIndex"])

    async def refresh(self) -> bool:
        """Write the binding rule if it is missing, and read the policies that have changed. Raises ApiError.

        Returns whether others have changed or deleted any: then grant all Pods their services again.
        """
        if not self._method:
            return False
        rule = {"AuthMethod": self._method, "BindType": "policy", "BindName": self._prefix + "${serviceaccount.uid}"}
        existing = await self._cluster.get("/v1/acl/binding-rules", authmethod=self._method) or ()
        if not any(rule.items() <= candidate.items() for candidate in existing):
            description = "Each service account has the policy that lictor's controller keeps for it"
            await self._cluster.put("/v1/acl/binding-rule", {**rule, "Description": description})
        async with self._lock:
            policies: dict[Key, dict[str, _Policy]] = {}
            for row in await self._cluster.get("/v1/acl/policies") or ():
                await checkpoint()
                match, uid = _DESCRIBED.fullmatch(row.get("Description", "")), row["Name"].removeprefix(self._prefix)
                if match is None or uid == row["Name"] or "-account-" in uid:
                    continue
                key = match[1], match[2]
                policy = self._policies.get(key, {}).get(uid)
                if policy is None or policy.modify_index != row["ModifyIndex"]:
                    rules = (await self._cluster.get(f"/v1/acl/policy/{row['ID']}") or {}).get("Rules", "")
                    policy = _Policy(row["ID"], rules, _parse_services(rules), row["ModifyIndex"])
                policies.setdefault(key, {})[uid] = policy
            before, self._policies = self._policies, policies
            return any(policies.get(key, {}) != known for key, known in before.items())

    async def revoke_unused(self) -> None:
        """Make each policy equal to what its Pods need, and delete those of deleted accounts. Raises ApiError.

        Call it only once all Pods have been granted their services.
        """
        for key in list(self._policies.keys() | self._needs.keys()):
            await checkpoint()
            async with self._lock:
                account, policies = self._accounts.get(key), self._policies.get(key, {})
                current = [account.metadata.uid] if account is not None else []
                for uid in {*policies, *current}:
                    if key in self._needs or uid in current:
                        await self._write(key, uid, self._needed(key))
                    elif account is not None or await self._accounts.is_gone(key):
                        await self._cluster.call("DELETE", f"/v1/acl/policy/{policies[uid].id}")
                        del policies[uid]
