"""Reads the clients that Linkerd's policies name: identities, networks, and the default policies."""

import re
from collections.abc import Sequence

from mesh.documents.definitions import Clients
from mesh.documents.document import DENIES_MORE, Fields
from mesh.documents.policies.callers import principal_of
from mesh.entries.workload_policies import condition_problem
from mesh.policies import conditions as keys
from model.structs.workload_policy import PolicyCondition

ANYONE: Clients = [[]]
_MESHED = PolicyCondition(keys.PRINCIPAL, values=["*"])
_CLUSTER = PolicyCondition(
    keys.SOURCE_IP, values=["10.0.0.0/8", "100.64.0.0/10", "172.16.0.0/12", "192.168.0.0/16", "fd00::/8"]
)
"""The networks that Linkerd takes for the cluster's by default."""
DEFAULT_POLICIES: dict[str, Clients] = {
    "deny": [],
    "audit": ANYONE,
    "all-unauthenticated": ANYONE,
    "all-authenticated": [[_MESHED]],
    "cluster-unauthenticated": [[_CLUSTER]],
    "cluster-authenticated": [[_CLUSTER, _MESHED]],
}
_IDENTITY = re.compile(r"(\*|[^*]+?)\.([^.*]+)\.serviceaccount\.identity\.[^*]+")
_ANY_IDENTITY = re.compile(r"\*(\.(serviceaccount\.)?identity\.[^*]+|(\.linkerd)?\.cluster\.local)?")


def intersect(first: Clients, second: Clients) -> Clients:
    """Return the clients that are among both."""
    return [[*left, *right] for left in first for right in second]


def has_plain_clients(clients: Clients) -> bool:
    """Return whether some clients need no identity."""
    return any(all(condition.key != keys.PRINCIPAL for condition in item) for item in clients)


def with_principals(principals: Sequence[str]) -> Clients:
    """Return the clients with any of some principals."""
    return [[PolicyCondition(keys.PRINCIPAL, values=list(dict.fromkeys(principals)))]] if principals else []


def read_identities(fields: Fields) -> list[str]:
    """Return the principals for `identities`, such as `web.shop.serviceaccount.identity.linkerd.cluster.local`."""
    principals = []
    for identity in fields.strings("identities"):
        if _ANY_IDENTITY.fullmatch(identity):
            principals.append("*")
        elif match := _IDENTITY.fullmatch(identity):
            principals.append(principal_of(match[2], match[1]))
        else:
            reason = f"has {identity[:100]!r}, which names no service account, so it matches no client"
            fields.document.note(fields.path_of("identities"), reason, DENIES_MORE)
    return principals


def read_account(reference: Fields) -> str:
    """Return the principal for a reference to a ServiceAccount, or to a Namespace. Raises DocumentRefused."""
    kind, name = reference.string("kind", "ServiceAccount"), reference.required("name")
    namespace = reference.string("namespace", reference.document.reference.namespace)
    reference.ignore("group")
    if kind not in ("ServiceAccount", "Namespace"):
        raise reference.refuse("kind", "must be ServiceAccount or Namespace")
    if re.search("[*/]", name + namespace):
        raise reference.refuse("name", "must not be a pattern")
    return principal_of(namespace, name) if kind == "ServiceAccount" else principal_of(name, "*")


def read_networks(fields: Fields) -> Clients:
    """Return the clients in `networks`. Raises DocumentRefused."""
    clients = []
    for network in fields.objects("networks"):
        condition = PolicyCondition(keys.SOURCE_IP, network.strings("except") or None, [network.required("cidr")])
        if problem := condition_problem(condition):
            raise network.refuse("", f"is not valid: {problem}")
        clients.append([condition])
    return clients
