"""Translates policies for gateways: BackendTLSPolicy, and consul-k8s' GatewayPolicy and RouteAuthFilter."""

from typing import NamedTuple

import msgspec

from mesh.documents.consul import with_own_providers
from mesh.documents.definitions import BackendPolicy, ListenerPolicy
from mesh.documents.document import Document, Fields
from mesh.documents.draft import Draft
from mesh.documents.gateway_api.listeners import read_authorities
from mesh.documents.istio import origination
from mesh.documents.stages import Fallback, Stages
from mesh.entries.gateway_tokens import requirement_problem
from model.structs.api_gateway import APIGatewayListener, APIGatewayPolicy
from model.structs.intentions import IntentionJWTClaimVerification, IntentionJWTProvider, IntentionJWTRequirement
from model.structs.routing import BackendTLS

_TARGET = "spec.targetRef"


def translate_backend_tls_policy(document: Document, draft: Draft) -> None:
    """Record the TLS with which gateways call some Services, or add that of the hosts of ServiceEntries."""
    if _has_external_targets(document):
        origination.translate_policy(document, draft, document.spec())
        return
    if not draft.names.in_kubernetes:
        document.note("", "has an effect in Kubernetes only: gateways call the services of documents in the mesh")
        document.fields.ignore()
        return
    spec = document.spec()
    policy = BackendPolicy(_read_backend_tls(draft, spec), document)
    for target in spec.objects("targetRefs"):
        target.ignore("group", "kind")  # The controller passes Services only, each with the policy that wins.
        section = document.reference.namespace, target.required("name"), target.string("sectionName")
        draft.definitions.backend_policies.setdefault(section, policy)


def _has_external_targets(document: Document) -> bool:
    spec = document.fields.peek("spec")
    targets = spec.get("targetRefs") if isinstance(spec, dict) else None
    if not isinstance(targets, list) or not targets:
        return False
    return all(isinstance(target, dict) and target.get("kind") == "ServiceEntry" for target in targets)


def _read_backend_tls(draft: Draft, spec: Fields) -> BackendTLS | None:
    validation = spec.object("validation")
    if validation is None:
        return None
    names = [_read_alternative_name(item) for item in validation.objects("subjectAltNames")]
    tls = BackendTLS(validation.required("hostname"), read_authorities(draft, validation), names or None)
    return tls if validation.string("wellKnownCACertificates") == "System" or tls.ca_certificates else None


def _read_alternative_name(fields: Fields) -> str:
    return fields.required("uri" if fields.string("type") == "URI" else "hostname")


def translate_route_auth_filter(document: Document, draft: Draft) -> None:
    """Record the tokens that rules with this filter require."""
    requirement = _read_requirement(document.spec())
    if requirement is None:
        raise document.refuse("spec.jwt.providers", "is required")
    draft.definitions.auth_filters[document.reference[2:]] = with_own_providers(document, requirement)


def _read_requirement(fields: Fields) -> IntentionJWTRequirement | None:
    jwt = fields.object("jwt")
    providers = []
    for item in jwt.objects("providers") if jwt is not None else ():
        claims = [
            IntentionJWTClaimVerification(claim.strings("path"), claim.string("value"))
            for claim in item.objects("verifyClaims")
        ]
        providers.append(IntentionJWTProvider(item.required("name"), claims or None))
        if item.names():  # Ignoring a misspelled condition would let more tokens pass.
            raise item.refuse(item.names()[0], "has no counterpart, and without it more would be allowed")
    requirement = IntentionJWTRequirement(providers)
    if problem := requirement_problem(requirement):
        raise fields.refuse("jwt", f"is not valid: {problem}")
    return requirement if providers else None


class _GatewayPolicy(NamedTuple):
    """A parsed GatewayPolicy, for one `section` or for all. Without a `policy` it closes its gateway."""

    gateway: str
    section: str = ""
    policy: ListenerPolicy | None = None


def _parse_gateway_policy(document: Document, fallback: Fallback[_GatewayPolicy]) -> _GatewayPolicy:
    spec, namespace = document.spec(), document.reference.namespace
    target = spec.object("targetRef")
    if target is None:
        raise spec.refuse("targetRef", "is required")
    target.ignore("group")
    if target.string("kind", "Gateway") != "Gateway":
        raise target.refuse("kind", "must be Gateway")
    if target.string("namespace", namespace) != namespace:
        raise target.refuse("namespace", "must be the policy's own")
    name = target.required("name")
    fallback.set(_GatewayPolicy(name), "the gateway is closed")
    section = target.string("sectionName")
    policy = ListenerPolicy(_read_policy(spec.object("default")), _read_policy(spec.object("override")), document)
    if policy.default is None and policy.override is None:
        raise spec.refuse("", "needs jwt.providers in default or in override")
    document.reject_unknown()
    return _GatewayPolicy(name, section, policy)


def _resolve_gateway_policy(document: Document, draft: Draft, parsed: _GatewayPolicy) -> tuple[_GatewayPolicy, str]:
    """Return a policy with the names of its providers, and the name of its gateway's entry."""
    namespace, policy = document.reference.namespace, parsed.policy
    if policy is not None:
        if other := draft.definitions.listener_policies.get((namespace, parsed.gateway, parsed.section)):
            raise document.refuse(_TARGET, f"is already the target of {other.document.reference}")
        default, override = (None if item is None else with_own_providers(document, item) for item in policy[:2])
        parsed = parsed._replace(policy=ListenerPolicy(default, override, document))
    return parsed, draft.names.entry("Gateway", namespace, parsed.gateway)


def _emit_gateway_policy(document: Document, draft: Draft, resolved: tuple[_GatewayPolicy, str]) -> None:
    """Add required tokens to the listeners of a Gateway; a policy for one listener overrides one for all."""
    (name, section, policy), entry_name = resolved
    namespace, policies = document.reference.namespace, draft.definitions.listener_policies
    if policy is None:
        draft.close_gateway(document, entry_name)
        return
    policies[namespace, name, section] = policy
    gateway = draft.definitions.gateways.get((namespace, name))
    if gateway is None or not any(
        item.protocol == "http" and section in ("", item.name) for item in gateway.listeners or ()
    ):
        document.note(_TARGET, "is not an HTTP listener of a Gateway that lictor runs, so the policy has no effect")
        return

    def with_policies(listener: APIGatewayListener) -> APIGatewayListener:
        keys = ((namespace, name, listener.name), (namespace, name, "")) if listener.protocol == "http" else ()
        applying = [policies[key] for key in keys if key in policies]
        default = next((item.default for item in applying if item.default is not None), None)
        override = next((item.override for item in applying if item.override is not None), None)
        return msgspec.structs.replace(listener, default=default, override=override)

    draft.amend(document, msgspec.structs.replace(gateway, listeners=list(map(with_policies, gateway.listeners or ()))))


def _read_policy(fields: Fields | None) -> APIGatewayPolicy | None:
    requirement = _read_requirement(fields) if fields is not None else None
    return None if requirement is None else APIGatewayPolicy(requirement)


GATEWAY_POLICY = Stages(_parse_gateway_policy, _resolve_gateway_policy, _emit_gateway_policy)
