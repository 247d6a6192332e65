"""Composes intentions and TLS modes from the rules of all documents.

An applied document can no longer be rejected. So where its rules do not fit a service, they are replaced there
by rules that deny more.
"""

import contextlib
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import msgspec

from mesh.chains import L7_PROTOCOLS
from mesh.documents.access import (
    ALLOW_NOTHING,
    DENY_ALL,
    WILDCARD,
    AccessRule,
    MergedIntentions,
    add_denials,
    compose_intentions,
    merge_native_intentions,
    wildcard_of,
    without_requests,
)
from mesh.documents.document import DENIES_MORE, Document, DocumentRefused
from mesh.documents.draft import Draft, Part, ServiceRule, SharedState, TlsMode, compose_defaults
from mesh.documents.policies.composition import compose_policies
from mesh.documents.tokens import Token
from mesh.entries.plan import key_of
from mesh.extensions import rules as extensions
from mesh.intentions import PLAIN_CALLERS
from mesh.policies.selection import PERMISSIVE
from model.kinds import EntryKind
from model.names import EntryKey
from model.structs.catalog import EnvoyExtension

MAX_PERMISSIONS = 20_000
"""Maximum number of permissions in the intentions for one service."""
_JUDGES_PLAIN_CALLERS = EnvoyExtension(name=extensions.PLAIN_CALLERS_EXTENSION)
_Tokens = list[tuple[Token, Document]]


class Enforcement:
    """Turns the access rules, tokens and TLS modes of a translation into entries."""

    def __init__(self, draft: Draft, state: SharedState) -> None:
        self._draft = draft
        self._state = state
        self._baseline = state.baseline

    def finish(self) -> None:
        """Add the entries to the draft."""
        for key, part in self._draft.parts.items():
            if key.kind == EntryKind.SERVICE_INTENTIONS:
                self._draft.parts[key] = self._merge_native(part)
        verified = {document for service in self._state.rules for _, document in self._tokens_of(service)}
        verified |= compose_policies(self._draft, self._state)
        for service, modes in self._state.tls_modes.items():
            self._finish_tls_mode(service, modes)
        for service in self._state.rules:
            with contextlib.suppress(DocumentRefused):
                self._finish_rules(service)
        self._repeat_common_denials()
        for document in dict.fromkeys(document for tokens in self._state.tokens.values() for _, document in tokens):
            if document not in verified:
                document.note("", "has no effect on services whose protocol is tcp, as it has no selector")
        self._close_gateways()

    def _merge_native(self, part: Part) -> Part:
        entry, document = part.entry, part.documents[0]
        if reason := self._baseline.unusable.get(entry.name):
            entry = without_requests(entry)
            if entry != part.entry:
                document.note(
                    "",
                    f"cannot check requests: {reason}, so callers with permissions or tokens are denied",
                    DENIES_MORE,
                )
        merged = merge_native_intentions(entry, self._baseline)
        _report_other_intentions(document, entry.name, merged)
        return part._replace(entry=merged.entry, overruled=merged.overruled)

    # TLS

    def _defaults_of(self, service: str) -> Iterator[Any]:
        """Yield the documented and the manual defaults of a service, or for `*` of all."""
        key = key_of(compose_defaults(service))
        if key in self._draft.parts:
            yield self._draft.parts[key].entry
        if key in self._baseline.entries:
            yield self._baseline.entries[key]

    def _finish_tls_mode(self, service: str, modes: Sequence[TlsMode]) -> None:
        """Add the mode of a service. A mode that selects the service overrides its namespace's."""
        selects = any(item.selects for item in modes)
        modes = [item for item in modes if item.selects == selects]
        for _, mode, document in modes:
            fields: dict[str, Any] = {"mutual_tls_mode": mode}
            if mode == PERMISSIVE:
                fields["envoy_extensions"] = [_JUDGES_PLAIN_CALLERS]
            with contextlib.suppress(DocumentRefused):
                self._draft.add(document, compose_defaults(service, **fields))

    def _has_plain_callers(self, service: str) -> bool:
        """Return whether intentions apply to a service's plaintext callers; for `*`, to those of any service."""
        entries: Iterable[Any] = (*self._defaults_of(service), *self._defaults_of(WILDCARD))
        if service == WILDCARD:
            entries = (*(part.entry for part in self._draft.parts.values()), *self._baseline.entries.values())
        listed = (item for entry in entries for item in getattr(entry, "envoy_extensions", None) or ())
        return self._state.is_survey or any(item.name == extensions.PLAIN_CALLERS_EXTENSION for item in listed)

    def _is_permissive(self, service: str) -> bool:
        entries = (*self._defaults_of(service), *self._defaults_of(WILDCARD))
        return next((entry.mutual_tls_mode for entry in entries if entry.mutual_tls_mode), "") == PERMISSIVE

    # Intentions

    def _tokens_of(self, service: str) -> _Tokens:
        if service == WILDCARD:  # Intentions for all services cannot match on requests.
            return []
        return self._state.tokens.get(service, []) + self._state.tokens.get(WILDCARD, [])

    def _finish_rules(self, service: str) -> None:
        """Compose the intentions of a service, which repeat the rules for all services. Raises DocumentRefused."""
        wildcard = wildcard_of(service)
        common = self._state.rules.get(wildcard, []) if service != wildcard else []
        listed = self._state.rules[service] + common
        if not self._baseline.has_namespaces:  # Rules that differ only for other namespaces are equal then.
            listed = [item._replace(rule=item.rule._replace(is_for_anyone=False)) for item in listed]
        tokens = self._tokens_of(service)
        documents = list(dict.fromkeys([*(item.document for item in listed), *(origin for _, origin in tokens)]))
        rules = [item.rule for item in listed]
        if not self._has_plain_callers(service):
            rules = [item for rule in rules if (item := rule.without(PLAIN_CALLERS)).sources or rule.allows]
            if self._is_permissive(service):
                reason = f"does not apply to calls without TLS, which the defaults of {service} let in"
                documents[0].note("", f"{reason} without the extension {extensions.PLAIN_CALLERS_EXTENSION}")
        if not rules and not tokens:
            for document in documents:
                document.note("", f"has no effect: {service} accepts no calls without TLS")
            return
        is_applied = any(document.is_applied for document in documents)
        rules, tokens = self._fit_to_service(service, listed, rules, tokens, is_applied)
        if rules or tokens:
            self._add_intentions(service, documents, rules, [token for token, _ in tokens], is_applied)

    def _fit_to_service(
        self, service: str, listed: Sequence[ServiceRule], rules: list[AccessRule], tokens: _Tokens, is_applied: bool
    ) -> tuple[list[AccessRule], _Tokens]:
        """Give a service the protocol that rules and tokens need, or else return stricter ones for connections."""
        matching = dict.fromkeys(item.document for item in listed if item.rule.requests)
        verifying = dict.fromkeys(document for _, document in tokens)
        protocol = self._draft.documented_protocol(service) if is_applied else ""
        if (matching or verifying) and self._draft.has_manual_tcp(service):
            selecting = [document for _, document in self._state.tokens.get(service, ())]
            if is_applied or not (matching or selecting):
                protocol = "tcp"
            else:
                for document in (*matching, *selecting):
                    document.reject("", f"needs HTTP, but service-defaults/{service} has the Protocol tcp")
        if protocol not in ("", *L7_PROTOCOLS):
            for document in verifying:  # As in Istio.
                document.note("", f"has no effect on {service}, whose protocol is {protocol}")
            return _for_connections(rules, matching, f"{service} has the protocol {protocol}"), []
        reason = self._baseline.unusable.get(service, "")
        if _count_permissions(rules) * (len(tokens) + 1) > MAX_PERMISSIONS:
            if not is_applied:
                culprit = listed[0].document if listed else tokens[0][1]
                raise culprit.refuse("", f"generates too many permissions for {service}")
            reason = f"{service} would have too many permissions"
        if reason:
            for document in verifying:
                document.note("", f"cannot check tokens: {reason}, so all calls to {service} are denied", DENIES_MORE)
            rules = _for_connections(rules, matching, reason)
            return [DENY_ALL] if tokens else rules, []
        for document in {**matching, **verifying}:
            self._draft.names = document.names
            self._draft.require_protocol(document, [service], protocol)
        return rules, tokens

    def _add_intentions(
        self, service: str, documents: list[Document], rules: list[AccessRule], tokens: list[Token], is_applied: bool
    ) -> None:
        key = EntryKey(EntryKind.SERVICE_INTENTIONS, service)
        native = self._draft.parts.get(key) if is_applied else None
        baseline = self._baseline
        if native is not None:  # It already includes the manual intentions, and replaces them.
            wildcard = EntryKey(EntryKind.SERVICE_INTENTIONS, wildcard_of(service))
            common = {wildcard: entry} if (entry := baseline.entries.get(wildcard)) else {}
            baseline = baseline._replace(entries={**common, key: native.entry})
        merged = compose_intentions(service, rules, baseline, tokens)
        if native is None:
            self._draft.add(documents[0], merged.entry)
            earlier = self._draft.parts[key].documents
            self._draft.parts[key] = Part(merged.entry, tuple(dict.fromkeys((*earlier, *documents))), merged.overruled)
            _report_other_intentions(documents[0], service, merged)
            return
        self._draft.parts[key] = Part(merged.entry, (*native.documents, *documents), native.overruled)
        _report_other_intentions(documents[0], service, merged, native.documents[0])
        for name in merged.overruled:
            documents[0].note("", f"is combined with {native.documents[0].reference}, which controls {name}")

    def _repeat_common_denials(self) -> None:
        """Add the denials for all services to intentions that do not come from rules, since those take precedence."""
        denials = [item for item in self._state.rules.get(WILDCARD, ()) if not item.rule.allows]
        keys = (*self._draft.parts, *self._baseline.entries) if denials else ()
        for key in dict.fromkeys(
            key
            for key in keys
            if key.kind == EntryKind.SERVICE_INTENTIONS
            and key.name not in self._state.rules
            and wildcard_of(key.name) == WILDCARD
        ):
            part = self._draft.parts.get(key) or Part(self._baseline.entries[key], (), is_amendment=True)
            rules = [item.rule for item in denials]
            if not self._has_plain_callers(key.name):
                rules = [rule.without(PLAIN_CALLERS) for rule in rules]
            if (entry := add_denials(part.entry, rules)) != part.entry:
                documents = tuple(dict.fromkeys((*part.documents, *(item.document for item in denials))))
                self._draft.parts[key] = part._replace(entry=entry, documents=documents)

    # Gateways

    def _close_gateways(self) -> None:
        """Detach all routes from the closed gateways."""
        closed = self._state.closed_gateways
        for gateway, documents in closed.items():
            for document in documents:
                document.note("", f"cannot be enforced at the gateway {gateway}, which serves no route", DENIES_MORE)
        for key, part in list(self._draft.parts.items()) if closed and not self._state.is_survey else ():
            if key.kind in (EntryKind.HTTP_ROUTE, EntryKind.TCP_ROUTE):
                parents = [parent for parent in part.entry.parents or () if parent.name not in closed]
                if parents:
                    self._draft.parts[key] = part._replace(entry=msgspec.structs.replace(part.entry, parents=parents))
                elif part.entry.parents:
                    del self._draft.parts[key]


def _for_connections(rules: Sequence[AccessRule], documents: Iterable[Document], reason: str) -> list[AccessRule]:
    """Return rules without conditions on requests, and report that to the documents that have such conditions."""
    for document in documents:
        effect = "rules about requests deny whole connections, or allow nothing"
        document.note("", f"cannot check requests: {reason}, so {effect}", DENIES_MORE)
    return [rule._replace(requests=()) for rule in rules if not rule.allows] + [
        ALLOW_NOTHING if rule.requests else rule for rule in rules if rule.allows
    ]


def _report_other_intentions(
    document: Document, service: str, merged: MergedIntentions, origin: Document | None = None
) -> None:
    """Report the callers whose manual intentions, or those of the document `origin`, differ from the rules."""
    reasons = [(item, f"does not let {item} call {service}, which an intention denies") for item in merged.held]
    reasons += [
        (item, f"does not keep {item} from calling {service}, which an intention allows") for item in merged.kept
    ]
    for caller, reason in reasons:
        is_remote = caller.origin.peer or caller.origin.sameness_group  # The command cannot name those.
        hint = "" if is_remote else f": lictor intention delete '{caller}' '{service}'"
        document.note("", f"{reason} in {origin.reference}" if origin else f"{reason} that was made by hand{hint}")


def _count_permissions(rules: Sequence[AccessRule]) -> int:
    """Return the maximum number of permissions that `rules` need: all of them, for each named source."""
    sources = {source for rule in rules for source in (*rule.sources, *rule.excepted)}
    return (len(sources) + 1) * (sum(len(rule.requests) for rule in rules) + 1)
