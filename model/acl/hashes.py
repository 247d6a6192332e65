"""Hashes of policies, roles and tokens: BLAKE2b over their permissions, which servers compare for replication."""

import hashlib
from collections.abc import Iterable

from model.structs.acl import ACLPolicy, ACLRole, ACLToken


def policy_hash(policy: ACLPolicy) -> bytes:
    """Return the hash of name, description, rules and datacenters."""
    return _hash((policy.name, policy.description, policy.rules, *(policy.datacenters or ())), policy.namespace)


def role_hash(role: ACLRole) -> bytes:
    """Return the hash of name, description, policies and identities."""
    links = (link.id for link in role.policies or ())
    return _hash((role.name, role.description, *links, *_identity_parts(role)), role.namespace)


def token_hash(token: ACLToken) -> bytes:
    """Return the hash of description, locality, policies, roles, identities and account."""
    links = (*(link.id for link in token.policies or ()), *(link.id for link in token.roles or ()))
    locality = "local" if token.local else "global"
    parts = (token.description, locality, *links, *_identity_parts(token), token.service_account)
    return _hash(parts, token.namespace)


def _identity_parts(holder: ACLRole | ACLToken) -> Iterable[str]:
    """Yield the names and datacenters of identities and templated policies, from which policies are generated."""
    for service in holder.service_identities or ():
        yield service.service_name
        yield from service.datacenters or ()
    for node in holder.node_identities or ():
        yield node.node_name
        yield node.datacenter
    for policy in holder.templated_policies or ():
        yield policy.template_name
        yield policy.template_variables.name if policy.template_variables else ""
        yield from policy.datacenters or ()


def _hash(parts: Iterable[str], namespace: str) -> bytes:
    digest = hashlib.blake2b(digest_size=32, key=namespace.encode())
    for part in parts:
        digest.update(part.encode("utf-8", "surrogateescape"))
    return digest.digest()
