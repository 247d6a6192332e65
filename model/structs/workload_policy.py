"""workload-policy: rules and settings for the proxies that a selector matches."""

from typing import Annotated

from model.codec.wire import OMIT, WIRE_OMIT, Name, OwnNamespace, Wire
from model.structs.catalog import EnvoyExtension


class LabelRequirement(Wire, frozen=True):
    """A condition on a label, as in Kubernetes: `operator` is In, NotIn, Exists or DoesNotExist."""

    key: str = ""
    operator: str = ""
    values: Annotated[list[str] | None, OMIT] = None


class WorkloadSelector(Wire, frozen=True):
    """The proxies that meet all of these conditions; without any, all sidecars of the entry's namespace.

    Only entries of `default` may set `all_namespaces`. Labels are compared with the metadata of the instance. The
    `kubernetes_namespace` "*" means any Pod. Ingress and API gateways are selected by name, by labels, or as Pods.
    `hosts` (`NAMESPACE/NAME`, where the name may be `*`) adds the instances of those services that are no Pods.
    """

    all_namespaces: Annotated[bool, OMIT] = False
    expressions: Annotated[list[LabelRequirement] | None, OMIT] = None
    gateways: Annotated[list[str] | None, OMIT] = None
    hosts: Annotated[list[str] | None, OMIT] = None
    kubernetes_namespace: Annotated[str, OMIT] = ""
    labels: Annotated[dict[str, str] | None, OMIT] = None
    services: Annotated[list[str] | None, OMIT] = None


class PolicyCondition(Wire, frozen=True):
    """A condition on one attribute of a call, such as `source.principal` or `request.headers[x-user]`.

    It holds if the attribute matches one of `values`, if there are any, and none of `not_values`.
    """

    key: str = ""
    not_values: Annotated[list[str] | None, OMIT] = None
    values: Annotated[list[str] | None, OMIT] = None


class PolicyAlternative(Wire, frozen=True):
    """Conditions that must all hold."""

    conditions: Annotated[list[PolicyCondition] | None, OMIT] = None


class PolicyRule(Wire, frozen=True):
    """Matches a call that meets one of `sources`, one of `operations` and all `conditions`; an empty list is met."""

    conditions: Annotated[list[PolicyCondition] | None, OMIT] = None
    operations: Annotated[list[PolicyAlternative] | None, OMIT] = None
    sources: Annotated[list[PolicyAlternative] | None, OMIT] = None


class PolicyAuthorization(Wire, frozen=True):
    """What happens to calls that match a rule: `action` is allow, deny, audit or custom.

    With `ports`, the policy says nothing about calls to other ports, which are given by number or name. For custom,
    `extension` asks an authorization server. An allow policy that `is_fallback` counts only at ports that no other
    one selects, and then only the most specific of them.
    """

    action: str = ""
    dry_run: Annotated[bool, OMIT] = False
    extension: Annotated[EnvoyExtension | None, OMIT] = None
    is_fallback: Annotated[bool, OMIT] = False
    ports: Annotated[list[str] | None, OMIT] = None
    rules: Annotated[list[PolicyRule] | None, OMIT] = None


class PolicyMutualTLS(Wire, frozen=True):
    """Whether callers need mutual TLS: strict or permissive, for all ports and by number or name.

    With `inherit`, ports without a mode take it from less specific entries only, and not from equally specific ones.
    """

    inherit: Annotated[bool, OMIT, WIRE_OMIT] = False
    mode: Annotated[str, OMIT] = ""
    ports: Annotated[dict[str, str] | None, OMIT] = None


class PolicyEgress(Wire, frozen=True):
    """What a transparent proxy is configured for: `hosts` for services, `external_hosts` by their owners.

    Both are `NAMESPACE/NAME`; each part may be `*`, the namespace `.` is the proxy's own, and `~` in front excludes.
    `outbound_policy` is allow-any or registry-only.
    """

    external_hosts: Annotated[list[str] | None, OMIT] = None
    hosts: Annotated[list[str] | None, OMIT] = None
    outbound_policy: Annotated[str, OMIT] = ""


class WorkloadPolicyConfigEntry(Wire, frozen=True):
    """workload-policy: rules and settings for the proxies that a selector matches.

    Authorizations and JWT providers of all matching entries add up. For the other settings the most specific entry
    wins: one with labels or names, then one for a namespace, then one for all, then one that `is_default`.
    """

    authorization: Annotated[PolicyAuthorization | None, OMIT] = None
    default_action: Annotated[str, OMIT] = ""
    egress: Annotated[PolicyEgress | None, OMIT] = None
    envoy_extensions: Annotated[list[EnvoyExtension] | None, OMIT] = None
    is_default: Annotated[bool, OMIT] = False
    jwt_providers: Annotated[list[str] | None, Name("JWTProviders"), OMIT] = None
    kind: str = ""
    meta: Annotated[dict[str, str] | None, OMIT] = None
    mutual_tls: Annotated[PolicyMutualTLS | None, Name("MutualTLS"), OMIT] = None
    name: str = ""
    selector: WorkloadSelector = WorkloadSelector()
    space_delimited_claims: Annotated[list[str] | None, OMIT] = None
    """The claims, with dots between nested names, whose strings are lists of words, as `scope` and `permission` are."""
    hash: Annotated[int, OMIT, WIRE_OMIT] = 0
    create_index: int = 0
    modify_index: int = 0
    namespace: OwnNamespace = ""
