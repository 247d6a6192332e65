"""Collects the paths and the certificate of each host from the Ingresses of a class. The oldest Ingress wins."""

import re
from typing import NamedTuple

import msgspec

from kubernetes_controller.client.informer import Objects
from kubernetes_controller.client.objects import Resource, Service
from kubernetes_controller.gateways.ingress.annotations import review_annotations
from kubernetes_controller.gateways.ingress.objects import GROUP, INGRESS, IngressBackend, IngressPath, IngressSpec
from kubernetes_controller.gateways.objects import Key
from kubernetes_controller.gateways.references import ProblemOf
from mesh.documents.document import DENIES_MORE, NO_EFFECT, Problem, Reference
from mesh.entries.direct_responses import HOST
from mesh.hosts import ANY

SHARED_HOSTS = "lictor.io/shared-hosts"
"""The annotation of an IngressClass that lets several namespaces have paths of one host."""
EXACT, PREFIX, PATTERN = "Exact", "PathPrefix", "RegularExpression"
Match = tuple[str, str]
"""The type and the value of an HTTPRoute's path."""
_ROOT: Match = PREFIX, "/"
_LITERAL = re.compile(r"/[-A-Za-z0-9/._~%!&',;=:@]{0,1023}")
_OTHER_SPELLINGS: Match = PATTERN, r"(?i).*(//|/\.\.?([/;].*)?$|;|\\|%(2[d-f]|[3-7][0-9a-f])).*"
"""The paths that a backend may take for others, and so for a closed one."""


class PathTarget(NamedTuple):
    """Where an Ingress sends the requests for a path: a Service and its port. Without one, the path is closed."""

    ingress: Key
    backend: tuple[str, int] | None
    needs_https: bool = False


class IngressHosts:
    """The hosts of a class; `*` stands for the rules without one. Add its Ingresses, the oldest first."""

    def __init__(
        self, services: Objects[Service], certificate_problem: ProblemOf, is_shared: bool, is_istios: bool
    ) -> None:
        self._services = services
        self._certificate_problem = certificate_problem
        self._is_shared = is_shared
        self._is_istios = is_istios
        self._paths: dict[str, dict[Match, PathTarget]] = {}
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
        key, effects = ingress.metadata.key, review_annotations(ingress.metadata.annotations)
        try:
            spec = msgspec.convert(ingress.spec, IngressSpec)
        except msgspec.ValidationError as error:
            self.note(key, "spec", f"is not valid: {error}")
            return
        if effects.is_canary:
            self.note(key, "", "is not served, as it is a canary: divide requests with an HTTPRoute")
            return
        if effects.restricting:
            what = "all paths of its hosts" if effects.closes_hosts else "its paths"
            reason = f"may restrict access, and lictor cannot enforce that, so {what} are closed"
            self.note(key, f"annotations[{', '.join(effects.restricting)}]", reason, DENIES_MORE)
        if effects.ignored:
            self.note(key, f"annotations[{', '.join(effects.ignored)}]", "has no effect", "")
        if effects.needs_https and not spec.tls:
            self.note(key, "spec.tls", "is missing, but an annotation redirects its requests to HTTPS")

        def target(field: str, backend: IngressBackend) -> PathTarget:
            port = None if effects.restricting else self._resolve(key, field, backend)
            return PathTarget(key, port, effects.needs_https)

        hosts = set[str]()
        for number, rule in enumerate(spec.rules or ()):
            if not self._claim(key, f"spec.rules[{number}].host", host := rule.host or ANY):
                continue
            hosts.add(host)
            paths = self._paths.setdefault(host, {})
            if effects.restricting:
                paths[_OTHER_SPELLINGS] = PathTarget(key, None)
            for position, path in enumerate((rule.http and rule.http.paths) or ()):
                field = f"spec.rules[{number}].http.paths[{position}]"
                if match := self._read_match(key, field, path, is_closed=bool(effects.restricting)):
                    winner = paths.setdefault(match, target(f"{field}.backend", path.backend)).ingress
                    if winner != key and not effects.restricting:
                        self.note(key, field, f"has no effect: the older Ingress {'/'.join(winner)} has this path")
        self._closed.update((host, key[0]) for host in hosts if effects.closes_hosts)
        if spec.default_backend is not None:
            self._defaults.append((hosts, target("spec.defaultBackend", spec.default_backend)))
        for number, tls in enumerate(spec.tls or ()):
            names = tls.hosts or sorted(hosts) or [ANY]
            self._add_certificate(key, f"spec.tls[{number}]", tls.secret_name or "", names)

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

    def _read_match(self, key: Key, field: str, path: IngressPath, is_closed: bool) -> Match | None:
        """Return the condition for a path. That of a closed one covers all that another controller may have matched."""
        text, is_standard = path.path or "/", path.path_type in ("Exact", "Prefix")
        value = text if is_standard else re.sub(r"/\.?\*$", "/", text)
        literal = found[0] if (found := _LITERAL.match(value)) else "/"
        if is_closed and value != "/" and (literal != value or not is_standard):
            # In a pattern, a dot is any character, the last one may be optional, and an alternative may follow.
            start = literal.rstrip("/") if literal == value else literal[:-1].partition(".")[0]
            has_alternative = "|" in value.partition("(")[0] + value.rpartition(")")[2]
            return PATTERN, f"(?i){'' if has_alternative else re.escape(start)}.*"
        if literal != value:
            self.note(key, f"{field}.path", "is not served: patterns have no counterpart", DENIES_MORE)
            return None
        if path.path_type == "Exact" or (self._is_istios and not is_standard and value == path.path):
            return EXACT, value
        return PREFIX, value.rstrip("/") or "/"

    def _resolve(self, key: Key, field: str, backend: IngressBackend) -> tuple[str, int] | None:
        if backend.service is None:
            self.note(key, field, "is not a Service, so nothing answers there", DENIES_MORE)
            return None
        name, port = backend.service.name, backend.service.port
        service = self._services.get((key[0], name))
        ports = service.spec.ports if service is not None and service.spec.type != "ExternalName" else []
        for item in ports:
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
            result[host] = {
                match: target._replace(backend=None) if (host, target.ingress[0]) in self._closed else target
                for match, target in (({_ROOT: defaults[0][1]} if defaults else {}) | paths).items()
            }
        return result
