"""Which Kubernetes namespace owns each service of the namespace that several of them share.

A name belongs to the namespace that used it first, for as long as that exists. Ownership is stored as a binding rule
for the account of that name; so it applies to the controllers of all clusters, and operators manage it with `lictor acl
binding-rule`. Mirrored namespaces need none of this.
"""

import asyncio
import re
from collections.abc import Callable
from typing import Any, NamedTuple

from http_client.api.client import AsyncApiClient
from kubernetes_controller.client.informer import Informer
from kubernetes_controller.client.objects import Namespace, Pod
from kubernetes_controller.client.signal import Signal
from kubernetes_controller.pods.access_control import account_selector
from mesh.documents.names import ISTIO_ROOT

_SELECTOR = re.compile(
    r'\s*serviceaccount\.namespace\s*==\s*"?([a-z0-9-]+)"?\s+and\s+serviceaccount\.name\s*==\s*"?([a-z0-9.-]+)"?\s*'
)
_PROXY = "-sidecar-proxy"
"""The suffix of proxy names. The identity `web` may also change the catalog entry of `web-sidecar-proxy`."""

OwnerLookup = Callable[[str, str], str]
"""Returns the namespace that owns a service, if it is not the given one; else ""."""


class ServiceGrant(NamedTuple):
    """The permission for a namespace's service account to act as a service."""

    namespace: str
    account: str
    service: str


def binding_rule(method: str, grant: ServiceGrant) -> dict[str, Any]:
    """Return the binding rule of a grant."""
    return {
        "AuthMethod": method,
        "Description": f"The service {grant.service} belongs to the Kubernetes namespace {grant.namespace}",
        "BindType": "service",
        "BindName": grant.service,
        "Selector": account_selector(grant.namespace, grant.account),
    }


def parse_grant(rule: dict[str, Any]) -> ServiceGrant | None:
    """Parse the grant of a binding rule, including one that an operator wrote; None for rules of another kind."""
    match = _SELECTOR.fullmatch(rule.get("Selector") or "")
    return ServiceGrant(match[1], match[2], rule["BindName"]) if match and rule["BindType"] == "service" else None


class ServiceOwners:
    """The services that each namespace owns."""

    def __init__(self, cluster: AsyncApiClient, method: str, namespaces: Informer[Namespace], home: str) -> None:
        """`method` is the auth method with which this cluster's Pods log in.

        If it is "", ACLs are disabled and any Pod may act as any service. Documents in the namespace `home` may
        configure any service.
        """
        self._cluster = cluster
        self.method = method
        self._namespaces = namespaces
        self._home = home
        self._owners = self._reserved_names()
        """Owning namespaces by service, including those of other clusters: equal names mean the same namespace."""
        self._users: dict[str, set[str]] = {}
        """Without ACLs, the namespaces that have used each name."""
        self.changed = Signal[()]()
        """Emitted when the grants change: they decide what policies refer to, and which documents are valid."""
        self._granted: set[ServiceGrant] = set()
        """The grants in our auth method's rules."""
        self._unwritten: set[ServiceGrant] = set()
        self._claimed: set[tuple[str, str]] = set()
        """The namespaces and services of both."""
        self._known: frozenset[ServiceGrant] = frozenset()
        """The grants in the rules of all auth methods at the last refresh."""
        self._lock = asyncio.Lock()

    def _reserved_names(self) -> dict[str, set[str]]:
        """Return the names that only the controller's own namespace may use."""
        return {"consul": {self._home}, "*": {self._home, ISTIO_ROOT}} if self.method else {}

    def claim_problem(self, namespace: str, service: str, is_shared: bool = True) -> str:
        """Claim a service for a Kubernetes namespace: return why its Pods may not act as that service, or "".

        An unclaimed name in the shared namespace belongs to it from now on.
        """
        name = service.lower()
        if not self.method:
            self._users.setdefault(name, set()).add(namespace)
            return ""
        if name.endswith(_PROXY):
            return f"names that end in {_PROXY} are reserved for proxies"
        if not is_shared or (namespace, name) in self._claimed:
            return ""
        if not (name[0].isalnum() and name[-1].isalnum()):
            return "a name must begin and end with a letter or a digit"
        owners = self._owners.setdefault(name, set())
        if owners and namespace not in owners:
            return f"that is a service of the namespace {min(owners)!r}"
        owners.add(namespace)
        self._claimed.add((namespace, name))
        self._unwritten.add(ServiceGrant(namespace, name.replace("_", "-"), name))
        self.changed.emit()
        return ""

    def is_granted(self, pod: Pod, service: str) -> bool:
        """Return whether a binding rule lets a Pod's account act as a service."""
        return ServiceGrant(pod.metadata.namespace, pod.spec.service_account_name, service) in self._granted

    def grants(self) -> frozenset[ServiceGrant] | None:
        """Return all grants, including those of other clusters; None without access control."""
        return self._known.union(self._granted, self._unwritten) if self.method else None

    def owner_of(self, service: str, namespace: str) -> str:
        """Return the namespace that owns a service, if it is neither this one nor the controller's own; else ""."""
        # Catalog names are case-insensitive: `Web` is `web`.
        owners = self._owners.get(service.lower().removesuffix(_PROXY), ())
        if not owners or namespace in (*owners, self._home):
            return ""
        return self._home if self._home in owners else min(owners)

    def owner(self, service: str) -> str:
        """Return the namespace that owns a service; "" if none or several do."""
        owners = (self._owners if self.method else self._users).get(service.lower(), set())
        return min(owners) if len(owners) == 1 else ""

    async def write_grants(self) -> None:
        """Write new grants to the servers. Raises ApiError."""
        if not self._unwritten:
            return
        async with self._lock:
            for grant in list(self._unwritten):
                await self._cluster.put("/v1/acl/binding-rule", binding_rule(self.method, grant))
                self._granted.add(grant)
                self._unwritten.discard(grant)

    async def has_lost_grants(self) -> bool:
        """Return whether the servers lack a grant that they had, so that it is time to `refresh`. Raises ApiError."""
        granted = set(self._granted)
        rules = await self._cluster.get("/v1/acl/binding-rules", authmethod=self.method) if granted else None
        return not granted <= set(map(parse_grant, rules or ()))

    async def refresh(self) -> bool:
        """Read the grants from the servers, and free the names of deleted namespaces. Raises ApiError.

        Returns whether a grant was revoked: then check all Pods again.
        """
        if not self.method:
            return False
        async with self._lock:
            return await self._refresh()

    async def _refresh(self) -> bool:
        owners = self._reserved_names()
        granted, known = set(), set()
        withdrawn = []
        rules = await self._cluster.get("/v1/acl/binding-rules") or ()
        for rule in sorted(rules, key=lambda row: int(row.get("CreateIndex", 0))):
            grant = parse_grant(rule)
            if grant is None:
                continue
            namespaces = owners.setdefault(grant.service.lower(), set())
            if rule["AuthMethod"] == self.method:
                # Controllers of two clusters may have granted the same name concurrently: the first rule wins.
                is_conflicting = bool(namespaces) and grant.namespace not in namespaces
                # Leave rules written by operators alone: they may predate the namespace.
                is_ours = rule.get("Description") == binding_rule(self.method, grant)["Description"]
                if is_ours and (is_conflicting or await self._namespaces.is_gone(("", grant.namespace))):
                    withdrawn.append(rule)
                    continue
                granted.add(grant)
            namespaces.add(grant.namespace)
            known.add(grant)
        if withdrawn:
            await self._withdraw(withdrawn, {grant.service for grant in granted})
        revoked = self._granted - granted
        self._unwritten -= granted
        for grant in self._unwritten:
            owners.setdefault(grant.service.lower(), set()).add(grant.namespace)
        before = self.grants()
        self._owners, self._granted, self._known = owners, granted, frozenset(known)
        self._claimed = {(grant.namespace, grant.service) for grant in granted | self._unwritten}
        if self.grants() != before:
            self.changed.emit()
        return bool(revoked)

    async def _withdraw(self, rules: list[dict[str, Any]], retained: set[str]) -> None:
        """Delete rules, after deleting the tokens issued through them.

        The next owner of a name must not share it with the holder of an old token. Tokens for services in `retained`
        may belong to other namespaces.
        """
        services = {rule["BindName"] for rule in rules} - retained
        for token in await self._cluster.get("/v1/acl/tokens", authmethod=self.method) or ():
            if not services.isdisjoint(identity["ServiceName"] for identity in token.get("ServiceIdentities") or ()):
                await self._cluster.call("DELETE", f"/v1/acl/token/{token['AccessorID']}")
        for rule in rules:
            await self._cluster.call("DELETE", f"/v1/acl/binding-rule/{rule['ID']}")
