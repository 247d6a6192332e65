"""The identities that may complete a TLS handshake at a TCP port.

Envoy's access control waits for the caller's first byte, which is too late for protocols in which the server speaks
first. Failing the handshake takes effect earlier, but can only ask for one of some names in the certificate.
"""

import re
from collections.abc import Iterable
from typing import Any

import msgspec

from mesh import naming
from mesh.envoy.policies.atoms import foreign_expression, identity_expressions
from mesh.intentions import WILDCARD, IntentionIndex
from mesh.policies.authorization import Authorization
from mesh.policies.calls import CallFacts
from mesh.policies.conditions import PORT, PRINCIPAL
from mesh.policies.decision import NO_ALLOWANCE, Atom, HasValue, IsApproved, decide, is_identity
from mesh.policies.federation import list_allowed_principals, named_domain
from mesh.policies.formulas import UNKNOWN, Formula, Term, find_necessary
from model.namespaces import ANY_NAMESPACE, DEFAULT_NAMESPACE, stored
from model.structs.catalog import ServiceRef

NOBODY = "nobody"
"""An expression that matches no identity."""


def admitted_identities(authorization: Authorization) -> tuple[str, ...]:
    """Return expressions of which a caller's certificate must match one to connect; none if there is no such limit."""
    if authorization.plain or authorization.foreign:
        return ()
    if authorization.federated:
        return _admitted_with_federated(authorization)
    if authorization.policies:
        decision = decide(authorization, False, _leave_open)
        if decision.is_denied is True:
            return (NOBODY,)
        if decision.is_restricted is not False:
            atoms = find_necessary(dict(decision.denials).get(NO_ALLOWANCE, False), is_identity, is_negated=True)
            expressions = (item for atom in atoms or () for item in identity_expressions(authorization, atom))
            return () if atoms is None else tuple(dict.fromkeys(expressions)) or (NOBODY,)
    return _admitted_by_intentions(msgspec.structs.replace(authorization, policies=()))


def _admitted_with_federated(authorization: Authorization) -> tuple[str, ...]:
    if decide(authorization, False, _leave_open).is_denied is True:
        return (NOBODY,)
    in_mesh = msgspec.structs.replace(authorization, federated=())
    others = admitted_identities(in_mesh) or map(naming.trust_domain_pattern, in_mesh.trust_domains)
    principals = dict.fromkeys(list_allowed_principals(authorization.policies))
    named = (item for item in principals if named_domain(item) in authorization.federated)
    return *others, *(foreign_expression(PRINCIPAL, item) for item in named)


def _leave_open(atom: Atom) -> Formula:
    if isinstance(atom, IsApproved) and atom.policy.authorizer is None:
        return False
    return UNKNOWN if isinstance(atom, HasValue) and atom.attribute == PORT else Term(atom)


def _admitted_by_intentions(authorization: Authorization) -> tuple[str, ...]:
    expressions: list[str] = []
    is_limited, index = False, IntentionIndex(authorization.rules, authorization.has_namespaces)

    def allows(peer: str, source: ServiceRef) -> bool:
        rule = index.find(peer, source)
        narrowed = msgspec.structs.replace(authorization, rules=(rule,) if rule else ())
        return not CallFacts(source, peer=peer).decide(narrowed).refusal

    for peer, domain in (("", authorization.trust_domain), *authorization.peers):
        names = {DEFAULT_NAMESPACE: set[str]()}
        for rule in authorization.rules:
            if rule.source_peer == peer and rule.source_ns != ANY_NAMESPACE:
                names.setdefault(rule.source_ns, set()).add(rule.source_name)
        namespaces = {namespace: naming.name_pattern(namespace) for namespace in sorted(names)}
        if authorization.has_namespaces or peer:
            namespaces[ANY_NAMESPACE] = exclude_names(names)
        for namespace, pattern in namespaces.items():
            # The wildcards stand for the services and namespaces that no rule names.
            callers = sorted({WILDCARD, *names.get(namespace, ())})
            is_allowed = {name: allows(peer, ServiceRef(name, stored(namespace))) for name in callers}
            is_limited = is_limited or not all(is_allowed.values())
            if is_allowed.pop(WILDCARD):
                denied = [name for name in is_allowed if not is_allowed[name]]
                patterns = [exclude_names(spelling for name in denied for spelling in naming.list_spellings(name))]
            else:
                patterns = [naming.name_pattern(name) for name in is_allowed if is_allowed[name]]
            expressions += (naming.service_pattern(domain, name, pattern) for name in patterns)
    return tuple(expressions or (NOBODY,)) if is_limited else ()


def exclude_names(names: Iterable[str]) -> str:
    """Return an expression for every name except these; RE2 has no other way to exclude names."""
    tree: dict[str, Any] = {}
    for name in names:
        branch = tree
        for letter in name:
            branch = branch.setdefault(letter, {})
        branch[""] = {}
    return _complement(tree, first=True)


def _complement(branch: dict[str, Any], first: bool = False) -> str:
    """Return an expression for the name suffixes that diverge from this branch, at its first letter or later."""
    letters = sorted(letter for letter in branch if letter)
    alternatives = [f"[^/{''.join(map(re.escape, letters))}][^/]*"]
    alternatives += [re.escape(letter) + _complement(branch[letter]) for letter in letters]
    return f"(?:{'|'.join(alternatives)})" + ("" if first or "" in branch else "?")
