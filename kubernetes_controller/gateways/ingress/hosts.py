"""Collects the paths and the certificate of each host from the Ingresses of a class. The oldest Ingress wins."""

from collections.abc import Collection, Mapping

import msgspec

from kubernetes_controller.client.informer import Objects
from kubernetes_controller.client.objects import Resource, Service
from kubernetes_controller.gateways.ingress.annotations import (
    AWS_CERTIFICATE,
    UNCERTAIN,
    WAIVER,
    AnnotationEffects,
    Effect,
    list_service_redirects,
    list_service_restrictions,
    list_waived,
    review_annotations,
)
from kubernetes_controller.gateways.ingress.objects import GROUP, INGRESS, IngressBackend, IngressPath, IngressSpec
from kubernetes_controller.gateways.ingress.paths import (
    EXACT,
    OTHER_SPELLINGS,
    ROOT,
    Backend,
    Match,
    PathTarget,
    WrittenPath,
    close_remainders,
    cover_restricted,
    read_path,
)
from kubernetes_controller.gateways.ingress.tolerance import digest
from kubernetes_controller.gateways.objects import Key
from kubernetes_controller.gateways.references import ProblemOf
from mesh.documents.document import DENIES_MORE, NO_EFFECT, Problem, Reference
from mesh.entries.direct_responses import HOST
from mesh.hosts import ANY

SHARED_HOSTS = "lictor.io/shared-hosts"
"""The annotation of an IngressClass that lets several namespaces have paths of one host."""
_CLOSING = {
    Effect.RESTRICTS: "may restrict access, and lictor cannot enforce that",
    Effect.UNKNOWN: "is not known to be harmless",
    Effect.INTERNAL_BY_DEFAULT: "is missing, which makes a load balancer of AWS internal",
    Effect.DIVERTS: "rewrites or redirects requests, which needs an HTTPRoute here",
    Effect.DIVERTS_ROOT: "redirects requests, which needs an HTTPRoute here",
}
_ADVICE = f"To go without the annotation, name it in the Ingress's annotation {WAIVER}"
_MAX_NAMED_PATHS = 10


class IngressHosts:
    """The hosts of a class; `*` stands for the rules without one. Add its Ingresses, the oldest first."""

    def __init__(
        self,
        services: Objects[Service],
        certificate_problem: ProblemOf,
        class_annotations: Mapping[str, str],
        tolerated: Collection[str],
        is_istios: bool,
    ) -> None:
        """`tolerated` is the result of `find_tolerated`."""
        self._services = services
        self._certificate_problem = certificate_problem
        self._class_annotations = class_annotations
        self._is_shared = class_annotations.get(SHARED_HOSTS) == "true"
        self._tolerated = tolerated
        self._is_istios = is_istios
        self._paths: dict[str, dict[Match, PathTarget]] = {}
        self._written: dict[str, list[tuple[WrittenPath, PathTarget]]] = {}
        """The arguments for `close_remainders`, by host."""
        self._hosts_with_patterns: set[str] = set()
        self._owners: dict[str, Key] = {}
        self._defaults: list[tuple[set[str], PathTarget]] = []
        """The default backends, each with the hosts of its Ingress."""
        self._closed: set[tuple[str, str]] = set()
        """The hosts at which all paths of a namespace are closed, each with that namespace."""
        self.certificates: dict[str, Key] = {}
        self.problems: list[Problem] = []

    def note(self, key: Key, field: str, reason: str, code: str = NO_EFFECT) -> None:
        """Record a problem of an Ingress."""
        self.problems.append(Problem(Reference(GROUP, INGRESS, *key), field, reason, code=code))

    def add(self, ingress: Resource) -> None:
        """Add an Ingress."""
        key = ingress.metadata.key
        try:
            spec = msgspec.convert(ingress.spec, IngressSpec)
        except msgspec.ValidationError as error:
            self.note(key, "spec", f"is not valid: {error}")
            return
        effects = self._review_annotations(ingress)
        if effects.names[Effect.CANARY]:
            self.note(key, "", "is not served, as it is a canary: divide requests with an HTTPRoute")
            return
        if effects.names[Effect.NEEDS_HTTPS] and not spec.tls:
            asking = _name_annotations(effects.names[Effect.NEEDS_HTTPS])
            reason = f"is missing, but {asking} redirects requests to HTTPS: name a Secret with a certificate there"
            self.note(key, "spec.tls", f"{reason}. {_ADVICE}", DENIES_MORE)
        elif AWS_CERTIFICATE in effects.values and not spec.tls:
            self.note(key, "spec.tls", f"is missing, so there is no HTTPS: {AWS_CERTIFICATE} cannot replace a Secret")
        hosts = set[str]()
        for number, rule in enumerate(spec.rules or ()):
            if not self._claim(key, f"spec.rules[{number}].host", host := rule.host or ANY):
                continue
            hosts.add(host)
            self._add_host(key, host, effects)
            for position, path in enumerate((rule.http and rule.http.paths) or ()):
                self._add_path(key, f"spec.rules[{number}].http.paths[{position}]", host, path, effects)
        if spec.default_backend is not None:
            field, backend = "spec.defaultBackend", spec.default_backend
            target = self._find_target(key, field, backend, "/", self._add_restrictions(key, field, backend, effects))
            self._defaults.append((hosts, target))
        for number, tls in enumerate(spec.tls or ()):
            names = tls.hosts or sorted(hosts) or [ANY]
            self._add_certificate(key, f"spec.tls[{number}]", tls.secret_name or "", names)
        self._report_closed(key, spec, effects)

    def _review_annotations(self, ingress: Resource) -> AnnotationEffects:
        """Sort the annotations, and report those without effect."""
        key, effects = ingress.metadata.key, review_annotations(ingress.metadata.annotations, self._class_annotations)
        tolerated = [
            name for effect in UNCERTAIN for name in effects.names[effect] if digest(key, name) in self._tolerated
        ]
        if ignored := effects.names[Effect.HARMLESS]:
            self.note(key, _name_annotations(ignored), "has no effect", "")
        if tolerated:
            reason = f"has no effect, and closes nothing only as it is older than lictor 0.9: name it in {WAIVER}"
            self.note(key, _name_annotations(tolerated), reason, "")
        for name in (name for name in list_waived(ingress.metadata.annotations) if "/" not in name):
            self.note(key, _name_annotations([WAIVER]), f"needs whole names with their domains, not {name[:64]!r}", "")
        closing = {effect: [name for name in effects.names[effect] if name not in tolerated] for effect in UNCERTAIN}
        return effects._replace(names={**effects.names, **closing})

    def _add_restrictions(
        self, key: Key, field: str, backend: IngressBackend, effects: AnnotationEffects
    ) -> AnnotationEffects:
        """Return the effects for the paths to a backend, whose Service may have annotations, too."""
        service = self._services.get((key[0], backend.service.name)) if backend.service is not None else None
        annotations = service.metadata.annotations if service is not None else {}
        if names := [name for name in list_service_redirects(annotations) if name not in effects.waived]:
            self.note(key, field, f"is redirected to HTTPS by its Service's {_name_annotations(names)}", "")
            effects = effects._replace(names={**effects.names, Effect.NEEDS_HTTPS: names})
        if not (names := [name for name in list_service_restrictions(annotations) if name not in effects.waived]):
            return effects
        reason = f"is closed, as its Service's {_name_annotations(names)} {_CLOSING[Effect.RESTRICTS]}. {_ADVICE}"
        self.note(key, field, reason, DENIES_MORE)
        return effects._replace(names={**effects.names, Effect.RESTRICTS: names})

    def _add_host(self, key: Key, host: str, effects: AnnotationEffects) -> None:
        paths = self._paths.setdefault(host, {})
        if effects.names[Effect.DIVERTS_ROOT]:
            paths[EXACT, "/"] = PathTarget(key, None)
        if effects.closes_hosts:
            self._closed.add((host, key[0]))

    def _add_path(self, key: Key, field: str, host: str, path: IngressPath, effects: AnnotationEffects) -> None:
        written, paths = read_path(path, self._is_istios), self._paths[host]
        effects = self._add_restrictions(key, field, path.backend, effects)
        target = self._find_target(key, f"{field}.backend", path.backend, written.text, effects)
        if effects.has_patterns(written.text):
            self._hosts_with_patterns.add(host)
        if _is_restricted(effects):
            paths[OTHER_SPELLINGS] = PathTarget(key, None)
            paths.setdefault(cover_restricted(written), target)
            if written.match is None:
                self.note(key, f"{field}.path", f"is a pattern, so all that begins with {written.start} is closed", "")
            if written.match is not None and written.is_standard:
                self._written.setdefault(host, []).append((written, target))
        elif written.match is None:
            self.note(
                key,
                f"{field}.path",
                f"is not served: {host}{written.text[:200]} is a pattern, which needs an HTTPRoute here",
                DENIES_MORE,
            )
            self._written.setdefault(host, []).append((written, target))
        elif (winner := paths.setdefault(written.match, target).ingress) == key:
            self._written.setdefault(host, []).append((written, target))
        else:
            self.note(key, field, f"has no effect: the older Ingress {'/'.join(winner)} has this path")

    def _find_target(
        self, key: Key, field: str, backend: IngressBackend, path: str, effects: AnnotationEffects
    ) -> PathTarget:
        is_closed = _is_restricted(effects) or effects.list_diverting(path)
        found = None if is_closed else self._resolve(key, field, backend)
        return PathTarget(key, found, bool(effects.names[Effect.NEEDS_HTTPS]), effects.backend_protocol)

    def _report_closed(self, key: Key, spec: IngressSpec, effects: AnnotationEffects) -> None:
        """Report the annotations that close paths, each with those paths."""
        rules = [(rule.host or ANY, (rule.http and rule.http.paths) or ()) for rule in spec.rules or ()]
        paths = [(host, path.path or "/") for host, listed in rules for path in listed]
        paths += [("the default backend at ", "/")] if spec.default_backend is not None else []
        closed = {
            Effect.RESTRICTS: ["all of its hosts"] if effects.closes_hosts else [host + path for host, path in paths],
            Effect.UNKNOWN: [host + path for host, path in paths],
            Effect.INTERNAL_BY_DEFAULT: [host + path for host, path in paths],
            Effect.DIVERTS: [host + path for host, path in paths if effects.list_diverting(path)],
            Effect.DIVERTS_ROOT: [f"exactly {host}/" for host, _ in rules],
        }
        for effect, reason in _CLOSING.items():
            if effects.names[effect] and closed[effect]:
                text = f"{reason}, so these paths are closed: {_list_paths(closed[effect])}"
                self.note(key, _name_annotations(effects.names[effect]), f"{text}. {_ADVICE}", DENIES_MORE)

    def _claim(self, key: Key, field: str, host: str) -> bool:
        """Return whether an Ingress may configure a host: it belongs to the namespace that had it first."""
        if host != ANY and not HOST.fullmatch(host.removeprefix("*.")):
            self.note(key, field, "is not a valid host name")
        elif host == ANY or self._is_shared or (owner := self._owners.setdefault(host, key))[0] == key[0]:
            return True
        else:
            reason = f"belongs to the older Ingress {'/'.join(owner)}, unless the IngressClass has {SHARED_HOSTS}: true"
            self.note(key, field, f"has no effect: {host} {reason}", DENIES_MORE)
        return False

    def _resolve(self, key: Key, field: str, backend: IngressBackend) -> Backend | None:
        if backend.service is None:
            self.note(key, field, "is not a Service, so nothing answers there", DENIES_MORE)
            return None
        name, port = backend.service.name, backend.service.port
        service = self._services.get((key[0], name))
        if service is not None and service.spec.type == "ExternalName":
            self.note(key, field, f"is {name}, a Service of the type ExternalName, so nothing answers", DENIES_MORE)
            return None
        for item in service.spec.ports if service is not None else ():
            if item.protocol == "TCP" and (item.port == port.number if port.number else item.name == port.name):
                return name, item.port
        self.note(key, field, f"names the port {port.number or port.name} of {name}, but no Service with Pods has it")
        return None

    def _add_certificate(self, key: Key, field: str, name: str, hosts: list[str]) -> None:
        hosts, secret = [host for host in hosts if self._claim(key, f"{field}.hosts", host)], (key[0], name)
        if problem := self._certificate_problem(secret) if name else "there is no default certificate":
            self.note(key, f"{field}.secretName", f"has no effect: {problem}")
        elif taken := [host for host in hosts if self.certificates.setdefault(host, secret) != secret]:
            self.note(key, field, f"has no effect for {taken[0]}, which has the certificate of an older Ingress", "")

    def finish(self) -> dict[str, dict[Match, PathTarget]]:
        """Return the paths of each host, including the default backends."""
        result = {}
        for host, paths in {ANY: {}, **self._paths}.items():
            owner = self._owners.get(host)
            defaults = [item for item in self._defaults if owner is None or item[1].ingress[0] == owner[0]]
            # First that of an Ingress for this host, then that of one without rules.
            defaults.sort(key=lambda item: (host not in item[0], bool(item[0])))
            served = ({ROOT: defaults[0][1]} if defaults else {}) | paths
            result[host] = {
                match: target._replace(backend=None) if (host, target.ingress[0]) in self._closed else target
                for match, target in (self._close_remainders(host, served) | served).items()
            }
        return result

    def _close_remainders(self, host: str, served: Mapping[Match, PathTarget]) -> dict[Match, PathTarget]:
        result: dict[Match, PathTarget] = {}
        has_patterns = host in self._hosts_with_patterns
        for path, match, target in close_remainders(self._written.get(host, ()), served, has_patterns):
            result.setdefault(match, target)
            if path.match is not None and has_patterns:
                reason = (
                    "is an expression for ingress-nginx, as its host has use-regex or rewrite-target, so other paths "
                    "that begin like it, in any case, are closed"
                )
                self.note(target.ingress, f"the path {host}{path.text}", reason, "")
        return result


def _is_restricted(effects: AnnotationEffects) -> bool:
    return any(effects.names[effect] for effect in (Effect.RESTRICTS, *UNCERTAIN))


def _name_annotations(names: list[str]) -> str:
    return f"annotations[{', '.join(names)}]"


def _list_paths(paths: list[str]) -> str:
    others = len(paths) - _MAX_NAMED_PATHS
    return ", ".join(paths[:_MAX_NAMED_PATHS]) + (f" and {others} more" if others > 0 else "")
