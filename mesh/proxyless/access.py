"""Presents the decision about calls as gRPC's access control, which knows a part of Envoy's matchers."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from mesh import naming
from mesh.envoy.policies.atoms import match_trust_domain, translate_atom
from mesh.envoy.policies.formulas import denying_rules
from mesh.intentions import WILDCARD
from mesh.policies.authorization import Authorization
from mesh.policies.conditions import REMOTE_IP, SERVER_NAME
from mesh.policies.decision import Atom, IsApproved, IsFrom, decide
from mesh.policies.formulas import UNKNOWN, Formula, Junction, Not, Term, all_of, any_of, negate
from mesh.proxyless.resources import group_expressions, is_hidden_header, matches_absent
from model.namespaces import spelled
from model.structs.catalog import ServiceRef

DENY_ALL: dict[str, Any] = denying_rules([("closed", True)])
_KNOWN_MATCHERS = ("authenticated", "url_path", "direct_remote_ip", "destination_ip")
_UNKNOWN_MATCHERS = {"requested_server_name": SERVER_NAME, "remote_ip": REMOTE_IP}
"""Their conditions. gRPC accepts `remote_ip`, but takes the connection's address instead of the forwarded one."""
_KNOWN_PSEUDO_HEADERS = (":authority", ":method", ":path")
_IDENTITY_HEADERS = ("x-forwarded-client-cert", "l5d-client-id", naming.RELAYED_CALLER_HEADER)
"""A sidecar replaces these, so programs believe them. gRPC cannot, so it refuses the calls that have them."""


class Unenforceable(Exception):
    """gRPC cannot enforce the rule in the message."""


def grpc_access_rules(authorizations: Sequence[Authorization]) -> dict[str, Any]:
    """Return the rules for calls that need all of some authorizations. Raises Unenforceable."""
    denials: list[tuple[str, Formula]] = [
        (name, Term({"header": {"name": name, "present_match": True}})) for name in _IDENTITY_HEADERS
    ]
    for authorization in dict.fromkeys(authorizations):
        denials += _list_denials(replace(authorization, peers=(), relayed=(), federated=()))
    try:
        return denying_rules((f"{number} {reason}", formula) for number, (reason, formula) in enumerate(denials))
    except ValueError as error:
        raise Unenforceable(str(error)) from None


def _list_denials(authorization: Authorization) -> Iterator[tuple[str, Formula]]:
    if authorization.providers:
        raise Unenforceable(f"the tokens of the jwt-provider {authorization.providers[0].name}")

    def translate(atom: Atom) -> Formula:
        if isinstance(atom, IsApproved):
            raise Unenforceable(f"the authorization service of the policy {atom.policy.name}")
        if isinstance(atom, IsFrom):
            return not atom.peer and (atom.source is None or _is_service(authorization.trust_domain, atom.source))
        return _adapt(translate_atom(authorization, True, atom))

    # This also closes a server that was given plain credentials. So other rules can take the domain for granted.
    yield "unauthenticated", negate(match_trust_domain(authorization.trust_domain))
    yield from decide(authorization, True, translate).denials


def _is_service(trust_domain: str, source: ServiceRef) -> Formula:
    """Without an expression, which Node's library never frees. An account's URI has neither of the two parts."""
    name, namespace = (None if part == WILDCARD else part for part in (source.name, spelled(source.namespace)))
    in_namespace = _match_principal("prefix", naming.service_prefix(trust_domain, namespace))
    if name is None:
        return in_namespace
    has_name = any_of(_match_principal("suffix", suffix) for suffix in naming.service_suffixes(name))
    return all_of((has_name, in_namespace))


def _match_principal(kind: str, text: str) -> Formula:
    return Term({"authenticated": {"principal_name": {kind: text}}})


def _adapt(formula: Formula) -> Formula:
    """Return a formula of Envoy's matchers in a form that means the same to every library."""
    if isinstance(formula, bool) or formula is UNKNOWN:
        return formula
    if isinstance(formula, Not):
        return negate(_adapt(formula.operand))
    if isinstance(formula, Junction):
        return (all_of if formula.needs_all else any_of)(map(_adapt, formula.operands))
    ((kind, matcher),) = formula.content.items()
    if kind == "header":
        return _adapt_header(matcher)
    if kind not in _KNOWN_MATCHERS:
        raise Unenforceable(f"a rule on {_UNKNOWN_MATCHERS.get(kind, 'tokens')}")
    return Term(group_expressions(formula.content))


def _adapt_header(header: Mapping[str, Any]) -> Formula:
    """The libraries disagree about `invert_match` without the header, so the formula does the inverting."""
    name = ":authority" if header["name"].lower() == "host" else header["name"].lower()
    if name in _IDENTITY_HEADERS or (is_hidden_header(name) and name not in _KNOWN_PSEUDO_HEADERS):
        raise Unenforceable(f"a rule on the header {name[:100]}")
    is_inverted = header.get("invert_match", False)
    if "string_match" not in header:
        return negate(_has_header(name)) if is_inverted else _has_header(name)
    matches = Term({"header": {"name": name, "string_match": group_expressions(header["string_match"])}})
    return all_of((negate(matches), matches_absent(header) or _has_header(name))) if is_inverted else matches


def _has_header(name: str) -> Formula:
    """For grpc-go, an empty header is not present."""
    is_empty = Term({"header": {"name": name, "string_match": {"exact": ""}}})
    return any_of((Term({"header": {"name": name, "present_match": True}}), is_empty))
