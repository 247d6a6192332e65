"""The JSON Web Tokens that an API gateway requires, by the policies of a listener and the filter of a rule. Pure."""

from collections.abc import Sequence

import msgspec

from model.structs.api_gateway import APIGatewayListener, APIGatewayPolicy, HTTPRouteRule
from model.structs.intentions import IntentionJWTProvider, IntentionJWTRequirement


def providers_of(source: APIGatewayPolicy | HTTPRouteRule | None) -> Sequence[IntentionJWTProvider]:
    """Return the providers that a listener's policy or a rule names."""
    requirement = source.filters.jwt if isinstance(source, HTTPRouteRule) else source and source.jwt
    return (requirement and requirement.providers) or ()


def accepted_tokens(listener: APIGatewayListener, rule: HTTPRouteRule) -> Sequence[IntentionJWTProvider]:
    """Return the tokens that a rule accepts, one of which is required; empty if it needs no token.

    The rule's filter replaces the listener's default. Either may narrow the listener's override to some of its
    providers and to further claims, but never widens it.
    """
    own, enforced = providers_of(rule) or providers_of(listener.default), providers_of(listener.override)
    narrowed = [_add_claims(first, second) for first in enforced for second in own if first.name == second.name]
    return narrowed or enforced or own


def _add_claims(enforced: IntentionJWTProvider, own: IntentionJWTProvider) -> IntentionJWTProvider:
    claims = enforced.verify_claims or []
    others = [item for item in own.verify_claims or () if all(item.path != claim.path for claim in claims)]
    return msgspec.structs.replace(enforced, verify_claims=[*claims, *others])


def requirement_problem(requirement: IntentionJWTRequirement | None) -> str:
    """Return what is wrong with a requirement, or ""."""
    for number, provider in enumerate((requirement and requirement.providers) or ()):
        if not provider.name:
            return f"JWT.Providers[{number}]: Name is required"
        if not all(claim.path and all(claim.path) for claim in provider.verify_claims or ()):
            return f"JWT.Providers[{number}]: each of VerifyClaims needs a Path, without empty parts"
    return ""
