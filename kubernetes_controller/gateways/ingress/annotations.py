"""Sorts the annotations that an Ingress has for other controllers. lictor imitates few of them.

An annotation is harmless if lictor serves no request that its controller would have kept from the backend. Every other
one closes the paths of its Ingress, until the user waives it.
"""

import enum
import re
from collections.abc import Collection, Mapping
from typing import NamedTuple

from mesh.documents.gateway_api.ingress_routes import HTTP, PROTOCOLS

WAIVER = "lictor.io/ignore-annotations"
"""The annotation of an Ingress or its class that lists the names of annotations without effect."""
_AWS = "alb.ingress.kubernetes.io/"
_AWS_SCHEME, AWS_CERTIFICATE, _AWS_PORTS = (_AWS + name for name in ("scheme", "certificate-arn", "listen-ports"))

# These are searched in names, in lower case.
_OF_CONTROLLER = re.compile(
    r"ingress|higress|nginx|traefik|haproxy|konghq|contour|apisix|citrix|f5\.com|zalando|ngrok|gke\.io|ako\.vmware|/elb\."
    r"|getambassador|tailscale|route\.openshift|appscode|cloudflare"
)
_IRRELEVANT = re.compile(
    r"^kubernetes\.io/ingress\.class$|(cert-manager\.io|argoproj\.io|helm\.sh|cattle\.io)/|^external-dns\.|^lictor\.io/"
)
_RESTRICTS = re.compile(r"\bauth\b|(white|black|allow|deny|block)-?list|source-range|client-(ca|cert)|snippet")
_RESTRICTS_AT_CONTROLLER = re.compile(
    r"auth|jwt|oidc|satisfy|cidr|allow|deny|block|acl\b|security|internal|private|/scheme$|entrypoints|verify-client"
    r"|mtls|tls\.options|passthrough|owasp|waf|app-?protect|middleware|plugin|polic(y|ies)\b|config-|-config"
    r"|/(actions|conditions)\.|skipper-|/(methods|modules|headers\.)|match-(header|query|method)|ssl-profile"
)
_NEVER_RESTRICTS = re.compile(r"cors|ssl-(negotiation-)?policy$|limit-(white|allow)list$")
_FOR_HOST = re.compile(r"auth-tls|client-(ca|cert)|verify-client|mtls|mutual-auth|tls\.options|server-snippet")
"""The restrictions that other controllers apply to all paths of a host."""
_READ_AT_SERVICES = re.compile(r"(konghq\.com|(alb\.)?ingress\.kubernetes\.io|haproxy[^/]*)/")
_REDIRECTS_AT_SERVICES = re.compile(r"(ingress\.kubernetes\.io|haproxy-ingress\.github\.io)/ssl-redirect$")
_ONLY_AT_SERVICES = re.compile(r"cloud\.google\.com/backend-config$|^konghq\.com/path$")
"""The first names an object that may have a login or a firewall; the second confines requests to a path."""
_DIVERTS = re.compile(
    r"/(rewrite-target|(path-)?rewrites?|strip-path|backend-path-prefix|(permanent|temporal|request)-redirect|redirect-to)$"
)
_HARMLESS = re.compile(
    r"""timeouts?(-[a-z-]+)?$|body-size$|buffer|temp-file-size$|keepalive|hsts|websocket|/http2-push-preload$
    |/(proxy-(http-version|next-upstream(-tries)?|cookie-(domain|path)|redirect-(from|to))|connection-proxy-header)$
    |/proxy-ssl-(name|server-name|protocols|ciphers|verify-depth)$|/ssl-(ciphers|prefer-server-ciphers)$
    |affinity|session-cookie|sticky|cookie-persistence|/(balance(-algorithm)?|check(-http|-interval)?|forwarded-for)$
    |upstream-hash-by|/(load-balance|lb-method|service-upstream|num-retries|retry-on)$
    |-log$|opentelemetry|opentracing|/mirror-|/canary-|-redirect-(port|(status-)?code)$
    |/(custom-http-errors|default-backend|disable-proxy-intercept-errors|server-alias|server-tokens)$
    |/(use-port-in-redirects|relative-redirects|preserve-trailing-slash|x-forwarded-prefix|from-to-www-redirect)$
    |/(preserve-host|router\.tls\.(certresolver|domains\..*))$
    # The settings of clouds' load balancers, and what Google's controller records.
    |health-?check|health-probe|healthy-threshold-count$|/(success-codes|target-type|tags|group\.name|subnets)$
    |/(certificate-arn|listen-ports|load-balancer-name|ip-address-type|(target-group|load-balancer)-attributes)$
    |/(appgw-ssl-certificate|loadbalancer-mode|shield-advanced-protection)$
    |static-ip(-name)?$|/(managed-certificates|pre-shared-cert|ssl-cert|backends|url-map)$|(forwarding-rule|target-proxy)$
    """,
    re.VERBOSE,
)
# These are searched in NAME=VALUE.
_IS_OPEN = re.compile(
    r"(enable|passthrough)[^=]*=false$|auth-type=none$|scheme=internet-facing$|entrypoints=(web|websecure|https?|,)+$"
    r"|((white|allow)-?list(-source-range)?|inbound-cidrs)=0\.0\.0\.0/0(,::/0)?$|allow-http=true$"
)
_IS_OFF = re.compile(
    r"(ssl-redirect|-to-https|router\.tls|/canary|/use-regex|/strip-path)=false$|ssl-verify=off$|/limit-[a-z-]+=0$"
    r"|/protocols=(http,https|https,http)$"
)
_NEEDS_HTTPS = re.compile(
    r"allow-http=false$|(ssl-redirect|-to-https|router\.tls)=(?!false$)|(entrypoints|protocols)=(websecure|https)$"
    r'|listen-ports=(?!.*"http")'
)


class Effect(enum.Enum):
    """What follows from one annotation."""

    NONE = enum.auto()
    """It is not meant for a controller."""
    HARMLESS = enum.auto()
    NEEDS_HTTPS = enum.auto()
    BACKEND_PROTOCOL = enum.auto()
    CANARY = enum.auto()
    PATTERNS = enum.auto()
    """All paths of its hosts are expressions that ignore case, as with ingress-nginx."""
    RESTRICTS = enum.auto()
    DIVERTS = enum.auto()
    """Its controller redirects the requests, or passes them on with another path."""
    DIVERTS_ROOT = enum.auto()
    UNKNOWN = enum.auto()
    INTERNAL_BY_DEFAULT = enum.auto()
    """It is missing, so its controller's load balancer is internal, unless other objects make that public."""


UNCERTAIN = Effect.UNKNOWN, Effect.INTERNAL_BY_DEFAULT
"""The effects that close paths although the other controller may have served them."""


class AnnotationEffects(NamedTuple):
    """The annotations of an Ingress, by what follows from them."""

    names: Mapping[Effect, list[str]]
    """Has every effect as a key. Annotations that are waived count as harmless."""
    values: Mapping[str, str]
    waived: Collection[str]

    @property
    def closes_hosts(self) -> bool:
        """Whether a restriction concerns all paths of the hosts."""
        return any(_FOR_HOST.search(name.lower()) for name in self.names[Effect.RESTRICTS])

    @property
    def backend_protocol(self) -> str:
        """One of `PROTOCOLS`."""
        return next((self.values[name].strip().upper() for name in self.names[Effect.BACKEND_PROTOCOL]), HTTP)

    def has_patterns(self, path: str) -> bool:
        """Return whether a path of the Ingress makes ingress-nginx read all paths of its host as expressions."""
        targets = (self.values[name] for name in self.names[Effect.DIVERTS] if _is_rewrite_target(name))
        return bool(self.names[Effect.PATTERNS]) or any(target != path for target in targets)

    def list_diverting(self, path: str) -> list[str]:
        """Return the annotations that divert the requests for a path. A rewrite to the same path does not."""
        return [name for name in self.names[Effect.DIVERTS] if not _keeps_path(name, self.values[name], path)]


def _keeps_path(name: str, value: str, path: str) -> bool:
    if name.endswith("/strip-path"):
        return path == "/"
    return "redirect" not in name and value.replace("$1", "(.*)") == path


def _is_rewrite_target(name: str) -> bool:
    return name.endswith("/rewrite-target")


def review_annotations(annotations: Mapping[str, str], of_class: Mapping[str, str]) -> AnnotationEffects:
    """Sort the annotations of an Ingress; `of_class` are those of its IngressClass."""
    waived = {*list_waived(annotations), *list_waived(of_class)}
    names: dict[Effect, list[str]] = {effect: [] for effect in Effect}
    for name, effect in find_effects(annotations).items():
        if name not in waived or effect == Effect.NONE:
            names[effect].append(name)
        elif name in annotations:
            names[Effect.HARMLESS].append(name)
    return AnnotationEffects(names, annotations, waived)


def list_waived(annotations: Mapping[str, str]) -> list[str]:
    """Return the names in the `WAIVER` of an Ingress or a class."""
    return annotations.get(WAIVER, "").replace(",", " ").split()


def list_service_restrictions(annotations: Mapping[str, str]) -> list[str]:
    """Return the annotations of a backend's Service by which another controller restricts the paths that lead there."""
    return [
        name
        for name, value in sorted(annotations.items())
        if _ONLY_AT_SERVICES.search(name)
        or (_READ_AT_SERVICES.match(name) and find_effect(name, value) in (Effect.RESTRICTS, Effect.DIVERTS))
    ]


def list_service_redirects(annotations: Mapping[str, str]) -> list[str]:
    """Return the annotations of a backend's Service by which another controller redirects its paths to HTTPS."""
    return [
        name
        for name, value in sorted(annotations.items())
        if _REDIRECTS_AT_SERVICES.match(name) and find_effect(name, value) == Effect.NEEDS_HTTPS
    ]


def find_effects(annotations: Mapping[str, str]) -> dict[str, Effect]:
    """Return what follows from each annotation of an Ingress, and from one that is missing."""
    effects = {name: find_effect(name, value) for name, value in sorted(annotations.items())}
    if any(name.startswith(_AWS) for name in annotations):
        effects.setdefault(_AWS_SCHEME, Effect.INTERNAL_BY_DEFAULT)
    if AWS_CERTIFICATE in annotations and _AWS_PORTS not in annotations:  # Then only port 443 is open.
        effects[AWS_CERTIFICATE] = Effect.NEEDS_HTTPS
    return effects


def find_effect(name: str, value: str) -> Effect:
    """Return what follows from an annotation that is not waived."""
    key = name.lower()
    setting = f"{key}={value.lower().replace(' ', '').replace('=', ':')}"
    is_of_controller = _OF_CONTROLLER.search(key)
    may_restrict = _RESTRICTS.search(key) or (is_of_controller and _RESTRICTS_AT_CONTROLLER.search(key))
    if _IRRELEVANT.search(key) or not (is_of_controller or may_restrict):
        return Effect.NONE
    if _NEEDS_HTTPS.search(setting):
        return Effect.NEEDS_HTTPS
    if _NEVER_RESTRICTS.search(key) or _IS_OPEN.search(setting):
        return Effect.HARMLESS
    if may_restrict:
        return Effect.RESTRICTS
    if _HARMLESS.search(key) or _IS_OFF.search(setting) or setting.endswith("/backend-protocol=auto_http"):
        return Effect.HARMLESS
    if key.endswith("/backend-protocol") and value.strip().upper() in PROTOCOLS:
        return Effect.BACKEND_PROTOCOL
    if setting.endswith("/canary=true"):
        return Effect.CANARY
    if key.endswith("/use-regex"):
        return Effect.PATTERNS
    if key.endswith("/app-root"):
        return Effect.DIVERTS_ROOT
    if _DIVERTS.search(key):
        return Effect.DIVERTS if value.strip() else Effect.HARMLESS
    return Effect.UNKNOWN
