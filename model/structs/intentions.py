"""Intentions in their two forms: rows of their own, and sources inside service-intentions entries."""

from typing import Annotated

from model.codec.wire import HIDDEN, OMIT, WIRE_OMIT, Name, NamespaceReference, RequestNamespace, Wire
from model.go.time import ZERO_TIME, GoTime
from model.structs.base import Meta, Query
from model.structs.catalog import ServiceRef
from model.structs.workload_policy import WorkloadPolicyConfigEntry


class IntentionHTTPHeaderPermission(Wire, frozen=True):
    """A condition on one request header. `ignore_case` applies to all strings except `regex`."""

    contains: Annotated[str, OMIT, WIRE_OMIT] = ""
    exact: Annotated[str, OMIT] = ""
    ignore_case: Annotated[bool, OMIT, WIRE_OMIT] = False
    invert: Annotated[bool, OMIT] = False
    name: str = ""
    prefix: Annotated[str, OMIT] = ""
    present: Annotated[bool, OMIT] = False
    regex: Annotated[str, OMIT] = ""
    suffix: Annotated[str, OMIT] = ""


class IntentionHTTPPermission(Wire, frozen=True):
    """Conditions on an HTTP request, all of which must hold."""

    header: Annotated[list[IntentionHTTPHeaderPermission] | None, OMIT] = None
    methods: Annotated[list[str] | None, OMIT] = None
    path_exact: Annotated[str, OMIT] = ""
    path_prefix: Annotated[str, OMIT] = ""
    path_regex: Annotated[str, OMIT] = ""


class IntentionJWTClaimVerification(Wire, frozen=True):
    """The required value of a token's claim; `path` is its path in the token."""

    path: list[str] | None = None
    value: str = ""


class IntentionJWTProvider(Wire, frozen=True):
    """A provider whose tokens are accepted, and the claims that they must have."""

    name: Annotated[str, OMIT] = ""
    verify_claims: Annotated[list[IntentionJWTClaimVerification] | None, OMIT] = None


class IntentionJWTRequirement(Wire, frozen=True):
    """The accepted providers; a request needs a valid token from one of them."""

    providers: Annotated[list[IntentionJWTProvider] | None, OMIT] = None


class IntentionPermission(Wire, frozen=True):
    """The action for requests that match a condition."""

    action: str = ""
    http: Annotated[IntentionHTTPPermission | None, OMIT] = None
    jwt: Annotated[IntentionJWTRequirement | None, Name("JWT"), OMIT, WIRE_OMIT] = None


class Intention(Wire, frozen=True):
    """A rule that allows or denies calls from a source to a destination; with `audit` it is not enforced."""

    action: Annotated[str, OMIT] = ""
    created_at: Annotated[GoTime, OMIT] = ZERO_TIME
    default_addr: Annotated[str, OMIT, WIRE_OMIT] = ""
    default_port: Annotated[int, OMIT, WIRE_OMIT] = 0
    description: Annotated[str, OMIT] = ""
    destination_ns: str = ""
    destination_name: str = ""
    destination_partition: Annotated[str, OMIT] = ""
    hash: Annotated[bytes | None, OMIT] = None
    id: Annotated[str, OMIT] = ""
    jwt: Annotated[IntentionJWTRequirement | None, Name("JWT"), OMIT, WIRE_OMIT] = None
    meta: Annotated[dict[str, str] | None, OMIT] = None
    permissions: Annotated[list[IntentionPermission] | None, OMIT] = None
    precedence: int = 0
    source_ns: str = ""
    source_name: str = ""
    source_partition: Annotated[str, OMIT] = ""
    source_peer: Annotated[str, OMIT] = ""
    source_type: str = ""
    updated_at: Annotated[GoTime, OMIT] = ZERO_TIME
    create_index: int = 0
    modify_index: int = 0
    source_sameness_group: Annotated[str, OMIT, WIRE_OMIT] = ""
    audit: Annotated[bool, OMIT, WIRE_OMIT] = False


class SourceIntention(Wire, frozen=True):
    """One source inside a service-intentions entry; with `audit` it is not enforced."""

    action: Annotated[str, OMIT] = ""
    description: Annotated[str, OMIT] = ""
    legacy_create_time: Annotated[GoTime | None, OMIT] = None
    legacy_id: Annotated[str, OMIT] = ""
    legacy_meta: Annotated[dict[str, str] | None, OMIT] = None
    legacy_update_time: Annotated[GoTime | None, OMIT] = None
    name: str = ""
    peer: Annotated[str, OMIT] = ""
    permissions: Annotated[list[IntentionPermission] | None, OMIT] = None
    precedence: int = 0
    sameness_group: Annotated[str, OMIT, WIRE_OMIT] = ""
    type: str = ""
    namespace: NamespaceReference = ""
    audit: Annotated[bool, OMIT, WIRE_OMIT] = False


class IntentionMutation(Wire, frozen=True):
    """A change to one source of a service-intentions entry."""

    destination: ServiceRef = ServiceRef()
    id: str = ""
    source: ServiceRef = ServiceRef()
    value: SourceIntention | None = None


LOCKED_OUT = "Locked out by a deletion. To undo that: lictor intention delete -unlock SRC DST"
"""The description that marks the denial which a deletion has written; see `server.endpoints.mesh.lockouts`."""


def is_lockout(intention: Intention | SourceIntention) -> bool:
    """Return whether an intention is the denial that a deletion has written."""
    return intention.action == "deny" and intention.description == LOCKED_OUT


class IntentionRequest(Wire, frozen=True):
    """Arguments of `Intention.Apply`. A deletion whose intention `is_lockout` removes no other."""

    datacenter: str = ""
    intention: Intention | None = None
    judged_at: Annotated[int, WIRE_OMIT] = 0
    """As in `ConfigEntryRequest`."""
    mutation: IntentionMutation | None = None
    op: str = ""
    token: Annotated[str, HIDDEN] = ""
    namespace: RequestNamespace = ""


class IntentionMatchEntry(Wire, frozen=True):
    """A name to match intentions against."""

    name: str = ""
    namespace: Annotated[str, OMIT] = ""
    partition: Annotated[str, OMIT] = ""


class IntentionQueryMatch(Wire, frozen=True):
    """A query for the intentions about names, by source or by destination."""

    entries: list[IntentionMatchEntry] | None = None
    type: str = ""


class IntentionQueryCheck(Wire, frozen=True):
    """A query that checks whether a source may call a destination."""

    destination_ns: str = ""
    destination_name: str = ""
    destination_partition: str = ""
    source_ns: str = ""
    source_name: str = ""
    source_partition: str = ""
    source_type: str = ""


class IntentionQueryExact(Wire, frozen=True):
    """A query for the one intention between two names."""

    destination_ns: str = ""
    destination_name: str = ""
    destination_partition: str = ""
    source_ns: str = ""
    source_name: str = ""
    source_partition: str = ""
    source_peer: str = ""


class IntentionQueryRequest(Query, frozen=True):
    """Arguments of `Intention.Check`, `Intention.Get`, `Intention.Match`, `Internal.GatewayIntentions`.

    A caller of `Intention.Match` that `enforces_policies` gets the workload policies of the destinations, except those
    for Pods of another `kubernetes_namespace`. For any other, all callers are denied if a policy may deny one.
    `Intention.Get` finds an intention in audit mode only for a caller that `knows_audit`.
    With `plans_deletion`, `Intention.Check` also reports what deleting the intention between the two names would do.
    """

    check: IntentionQueryCheck | None = None
    datacenter: str = ""
    exact: IntentionQueryExact | None = None
    intention_id: str = ""
    match: IntentionQueryMatch | None = None
    enforces_policies: Annotated[bool, WIRE_OMIT] = False
    kubernetes_namespace: Annotated[str, WIRE_OMIT] = ""
    knows_audit: Annotated[bool, WIRE_OMIT] = False
    plans_deletion: Annotated[bool, WIRE_OMIT] = False


class IntentionListRequest(Query, frozen=True):
    """Arguments of `Intention.List`; only a caller that `knows_audit` gets the intentions in audit mode."""

    datacenter: str = ""
    legacy: bool = False
    knows_audit: Annotated[bool, WIRE_OMIT] = False


class IntentionQueryCheckResponse(Wire, frozen=True):
    """Reply of `Intention.Check`, with the names of the workload policies that admit or refuse some of the calls."""

    allowed: bool = False
    admitting_policies: Annotated[list[str] | None, WIRE_OMIT] = None
    refusing_policies: Annotated[list[str] | None, WIRE_OMIT] = None
    deletion: Annotated[str, OMIT, WIRE_OMIT] = ""


class IndexedCallerAccounts(Meta, frozen=True):
    """Reply of `Intention.CallerAccounts`: each is `NAMESPACE/NAME`, or "" for the instances without an account."""

    accounts: list[str] | None = None


class IndexedIntentions(Meta, frozen=True):
    """Reply of `Intention.Get`, `Intention.List`, `Internal.GatewayIntentions`."""

    data_origin: str = ""
    intentions: list[Intention] | None = None


class IndexedIntentionMatches(Meta, frozen=True):
    """Reply of `Intention.Match`; `has_namespaces` is whether they are enabled.

    The `matches` are enforced. If a destination has intentions in audit mode, `audit_matches` are what the matches
    would be if those were enforced too; older agents ignore that field.
    """

    matches: list[list[Intention]] | None = None
    has_namespaces: Annotated[bool, WIRE_OMIT] = False
    policies: Annotated[list[WorkloadPolicyConfigEntry] | None, WIRE_OMIT] = None
    audit_matches: Annotated[list[list[Intention]] | None, WIRE_OMIT] = None
