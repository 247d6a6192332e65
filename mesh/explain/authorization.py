"""What is known about the call for the decision about it, and the report on the intention that decides."""

import itertools
from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from mesh.computed_headers import Claim, parse_header
from mesh.explain.facts import Call, Cluster, Unknown, format_pair
from mesh.explain.findings import Findings, Level
from mesh.explain.requests import Request, describe_match, has_token, permission_matches
from mesh.intentions import WILDCARD, destination_side, find_intention, source_side
from mesh.policies.authorization import Authorization, Permission, Rule
from mesh.policies.calls import CallFacts
from mesh.policies.decision import Atom, Decision, Evaluator, IsRequest, decide
from mesh.policies.formulas import Formula, Term, all_of
from mesh.policies.rules import rules_of, with_early_denials
from mesh.requests import JwtRequirement
from mesh.snapshot.draft import request_normalization
from model.feature_gates import STRICT_INTENTIONS
from model.kinds import EntryKind
from model.namespaces import stored
from model.structs.catalog import ServiceRef
from model.structs.config_entries import MeshConfigEntry
from model.structs.intentions import Intention
from model.structs.jwt import JWTProviderConfigEntry


class Access(NamedTuple):
    """What is known about the call, and the rules of a proxy with only the first intention for its caller."""

    call: Call
    cluster: Cluster
    authorization: Authorization
    is_http: bool
    known: CallFacts

    def evaluate(self, atom: Atom) -> Formula:
        """Return whether an atom holds. A token counts as valid, and as having the claims that allow."""
        request = self.call.request
        if isinstance(atom, JwtRequirement):
            if request is not None:
                return may_have_token(request, (atom,), self.cluster)
            return any(atom in rule.jwt for rule in self.authorization.rules) or Term(atom)
        if isinstance(atom, IsRequest) and request is not None:
            return self._is_request(atom, request)
        return self.known.evaluate(atom)

    def _is_request(self, atom: IsRequest, request: Request) -> Formula:
        mesh = self.cluster.entry(EntryKind.MESH, "mesh")
        config = request_normalization(mesh) if isinstance(mesh, MeshConfigEntry) else None
        normalizes = config is None or not config.insecure_disable_path_normalization
        results: list[Formula] = [permission_matches(atom.match, request, atom.denies, normalizes)]
        for condition, holds in filter(None, map(parse_header, atom.match.headers)):
            if isinstance(condition, Claim) and not self.evaluate(JwtRequirement(condition.provider)):
                results.append(not holds)
            else:
                results.append(not atom.denies or Term(condition))
        return all_of(results)

    def decide(self) -> Decision:
        """Decide about the call."""
        return decide(self.authorization, self.is_http, self.evaluate)


def report_intentions(
    access: Access, service: ServiceRef, intentions: Sequence[Intention], knows_default: bool, findings: Findings
) -> None:
    """Report what the intentions of a service and the default decide, without policies."""
    access = access._replace(authorization=msgspec.structs.replace(access.authorization, policies=()))
    call, allowed = access.call, access.decide().is_allowed
    by_default = allowed if knows_default else None
    names = {**call._replace(destination=service).placeholders(), "PEER": call.source_peer}
    if not access.authorization.rules:
        if access.authorization.plain and allowed:
            findings.note("allowed", f"No intention covers calls without TLS to {service}, so they are allowed")
            return
        kind = "peer-source-denied" if call.source_peer else "default-denies"
        reason = f"No intention covers calls from {call.source} to {service}"
        _report_default(reason, kind, by_default, findings, **names)
        if by_default is not False:
            _report_narrow_denial(call, service, intentions, findings)
        return
    (rule,) = access.authorization.rules
    words = _name_intention(rule)
    if access.authorization.default_allow and rule.action != "deny":
        _report_early_denial(call, intentions, access.cluster, findings)
    if not allowed and not access.is_http and (rule.permissions or rule.action == "allow"):
        text = f"{words} depends on requests, but the port of {service} carries TCP, so it denies all connections"
        findings.fault("permissions-need-http", text)
    elif rule.permissions and call.request is None:
        _report_all_requests(rule, words, allowed, findings)
    elif not allowed and rule.action == "deny":
        kind = "peer-source-denied" if call.source_peer else "intention-denies"
        findings.fault(kind, f"{words} denies the call", **names)
    elif check_tokens(call, rule.jwt, words, access.cluster, findings):
        if rule.permissions:
            _report_request(access, rule, words, allowed, knows_default, findings)
        else:
            findings.note("allowed", f"{words} allows the call")


def _name_intention(rule: Rule) -> str:
    return f"The intention {' → '.join(format_pair(source_side(rule), destination_side(rule)))}"


def _report_early_denial(call: Call, intentions: Sequence[Intention], cluster: Cluster, findings: Findings) -> None:
    """Report a denial that Envoys put before the intention that has precedence."""
    first = find_intention(with_early_denials(rules_of(intentions)), call.source, peer=call.source_peer)
    if first is None or first.action != "deny" or (is_strict := cluster.has_gate(STRICT_INTENTIONS)) is False:
        return
    text = (
        f"{_name_intention(first)} has a lower precedence, but Envoys deny the call by it "
        f"while the feature gate {STRICT_INTENTIONS} is enabled"
    )
    findings.add(Level.FAULT if is_strict else Level.HIDDEN, "denial-comes-first", text, **call.placeholders())


def _report_narrow_denial(call: Call, service: ServiceRef, intentions: Sequence[Intention], findings: Findings) -> None:
    """Report a denial that was written for `*`, and so covers only `default` or the destination's namespace."""
    for intention in intentions:
        is_wildcard = (intention.source_name, intention.source_peer) == (WILDCARD, call.source_peer)
        if is_wildcard and intention.action == "deny" and stored(intention.source_ns) in ("", service.namespace):
            namespace, destination = intention.source_ns, f"{intention.destination_ns}/{intention.destination_name}"
            text = (
                f"The intention {namespace}/* → {destination} denies only callers in the namespace {namespace}, "
                f"so it does not cover {call.source}"
            )
            findings.add(Level.WARNING, "denial-too-narrow", text, DST=destination)
            return


def _report_default(reason: str, fault_kind: str, allowed: bool | None, findings: Findings, **names: str) -> None:
    if allowed is None:
        findings.hidden("default-unknown", f"{reason}, and the default policy is not visible")
    elif allowed:
        findings.note("allowed", f"{reason}; the default policy allows them")
    else:
        findings.fault(fault_kind, f"{reason}, and the default policy denies them", **names)


def _report_request(
    access: Access, rule: Rule, words: str, allowed: bool | None, knows_default: bool, findings: Findings
) -> None:
    """Report the permissions that may match the request, and a token without which it is denied."""
    call, cluster, request = access.call, access.cluster, access.call.request
    assert request is not None
    description = f"{request.method} {request.path}"
    matches = list(Evaluator(access.authorization, True, access.evaluate).find_permissions(rule))
    decisive = matches.pop()[0] if matches and matches[-1][1] is True else None
    for permission, _ in matches:
        text = f"{words} denies {_describe_permission(permission)}, which only the proxy can check"
        findings.add(Level.PARTIAL, "permissions-decide", text)
    if allowed is False and (decisive or knows_default):
        for permission in itertools.takewhile(lambda item: item is not decisive, rule.permissions):
            plain = tuple(header for header in permission.match.headers if parse_header(header) is None)
            match = IsRequest(msgspec.structs.replace(permission.match, headers=plain), False)
            lacks_token = permission.jwt and not may_have_token(request, permission.jwt, cluster)
            if permission.action == "allow" and lacks_token and access.evaluate(match):
                check_tokens(call, permission.jwt, f"{words} for {_describe_permission(permission)}", cluster, findings)
                return
    if decisive is None:
        reason = f"No permission of the{words[3:]} matches {description}"
        _report_default(reason, "no-permission-matches", allowed is not False if knows_default else None, findings)
    elif allowed is False:
        text = f"{words} denies {description}: its permission for {_describe_permission(decisive)}"
        findings.fault("permission-denies", text)
    elif check_tokens(call, decisive.jwt, f"{words} for {_describe_permission(decisive)}", cluster, findings):
        findings.note("allowed", f"{words} allows {description}: its permission for {_describe_permission(decisive)}")


def _report_all_requests(rule: Rule, words: str, allowed: bool | None, findings: Findings) -> None:
    listed = "; ".join(f"{permission.action} {_describe_permission(permission)}" for permission in rule.permissions)
    if allowed is None:
        findings.add(Level.PARTIAL, "permissions-decide", f"{words} depends on the request: {listed}")
    elif allowed:
        findings.note("allowed", f"{words} allows all requests")
    else:
        findings.fault("permission-denies", f"{words} denies all requests: {listed}")


def _describe_permission(permission: Permission) -> str:
    return describe_match(permission.match)


def may_have_token(request: Request, requirements: tuple[JwtRequirement, ...], cluster: Cluster) -> bool:
    """Return whether a request may have a token from one of the providers; only the proxy verifies it."""
    providers = [cluster.entry(EntryKind.JWT_PROVIDER, item.provider) for item in requirements]
    configured = [item for item in providers if isinstance(item, JWTProviderConfigEntry)]
    return any(has_token(request, item.locations or ()) for item in configured) or any(
        isinstance(item, Unknown) and has_token(request, ()) for item in providers
    )


def _lacks_issuer(requirement: JwtRequirement, cluster: Cluster) -> bool:
    provider = cluster.entry(EntryKind.JWT_PROVIDER, requirement.provider)
    return requirement.is_exact and isinstance(provider, JWTProviderConfigEntry) and not provider.issuer


def check_tokens(
    call: Call, requirements: tuple[JwtRequirement, ...], words: str, cluster: Cluster, findings: Findings
) -> bool:
    """Return whether a call passes the JWT requirements; any one of them is enough."""
    if not requirements:
        return True
    names = sorted({requirement.provider for requirement in requirements})
    listed = " or ".join(names)
    if all(cluster.entry(EntryKind.JWT_PROVIDER, name) is None for name in names):
        findings.fault("jwt-provider-missing", f"{words} requires a token from {listed}, which is not configured")
        return False
    if call.request is not None and not may_have_token(call.request, requirements, cluster):
        findings.fault("token-required", f"{words} requires a token from {listed}, and the request has none")
        return False
    if all(_lacks_issuer(requirement, cluster) for requirement in requirements):
        text = f"{words} requires a token from {listed}, which has no Issuer, as the gate {STRICT_INTENTIONS} demands"
        if cluster.has_gate(STRICT_INTENTIONS):
            findings.fault("jwt-issuer-missing", text)
            return False
        findings.hidden("jwt-issuer-missing", f"{text} if it is enabled")
    findings.note("token-judged-by-proxy", f"{words} requires a token from {listed}, which the proxy verifies")
    return True
