"""The stream on which a server keeps a client agent's views up to date; `docs/decisions/views.md` has the reasons.

The agent calls `METHOD`. After the reply, the stream carries the frames of `rpc.frames` in both directions:
`Request` one way, `Message` the other. Fields that the other side does not know are ignored.

A *subscription* is a read with a token. The server attaches it to a *view*, which all subscriptions of the stream share
that may see all of its rows. The server works in *rounds*: the messages of one bring each changed view to a state that
is as good as the leader's, and was read after the request with the round's *mark* had arrived.
"""

import msgspec

from model.namespaces import ANY_NAMESPACE
from model.structs.base import Query
from model.structs.catalog_rpc import ChecksInStateRequest, ServiceSpecificRequest
from model.structs.kv import KeyRequest

METHOD = "Internal.Views"
INSTANCES, CHECKS, KEYS = "Health.ServiceNodes", "Health.ChecksInState", "KVS.List"
"""The reads that have views."""
MAX_SUBSCRIPTIONS = 8192
"""On one stream."""
MAX_ARGUMENTS = 4096
"""Bytes of a subscription's method and arguments."""
MAX_REQUEST = 512 << 10
SUBSCRIPTIONS_PER_REQUEST = 64


class Subscribe(msgspec.Struct, array_like=True):
    """A new subscription. `args` are the result of `subject_of`, encoded as in a call."""

    number: int
    method: str
    args: bytes


class Request(msgspec.Struct, omit_defaults=True):
    """From the agent. One with only a mark gets no round of its own."""

    mark: int
    """Higher than that of every earlier request."""
    subscribe: list[Subscribe] = []
    unsubscribe: list[int] = []
    sync: list[int] = []
    """The subscriptions whose views are to be in the next round, even if they have not changed."""


class Update(msgspec.Struct, omit_defaults=True):
    """Changed rows of a view. A large change takes several updates."""

    view: int
    method: str
    index: int
    keys: list[bytes] = []
    """They sort as the rows of a reply do."""
    rows: list[bytes | None] = []
    """For each key, its row as a reply has it; None if it is gone."""
    is_new_start: bool = False
    """Whether all earlier rows are gone."""
    is_filtered: bool = False
    """Whether the token may not see some rows."""
    has_default_group: bool = False


class Settings(msgspec.Struct):
    """What a server would apply to blocking queries; times in seconds."""

    default_query_time: float = 300.0
    max_query_time: float = 600.0
    has_namespaces: bool = False


class Message(msgspec.Struct, omit_defaults=True):
    """From the server. Views may be read only after the last message of a round, which has all but `updates`."""

    settings: Settings | None = None
    """At the beginning of a round, if they are new."""
    updates: list[Update] = []
    mark: int | None = None
    attached: list[tuple[int, int]] = []
    """Subscriptions and their views; one moves to another view when its token's rights do."""
    ended: list[int] = []
    """Subscriptions whose reads have to be made as calls, which also report why."""
    closed: list[int] = []
    """Views without subscriptions."""
    is_suspended: bool = False
    """Not part of a round: until the next one ends, the server cannot compare its state with a leader's."""


def subject_of(args: Query, datacenter: str) -> Query | None:
    """Return the arguments of the subscription that can answer a read in a datacenter; None if there is none.

    Tags, node metadata and the filter of instances, and the filter of checks, are left to the agent.
    """
    token, namespace = args.token, args.namespace
    if namespace == ANY_NAMESPACE or getattr(args, "datacenter", "").lower() not in ("", datacenter.lower()):
        return None
    if isinstance(args, ServiceSpecificRequest):
        has_other_rows = args.ingress or args.peer_name or args.sameness_group or args.service_address
        if has_other_rows or args.merge_central_config or args.health_filter_type or args.source.node:
            return None
        return ServiceSpecificRequest(
            token=token,
            namespace=namespace,
            service_name=args.service_name,
            connect=args.connect,
            with_unproxied=args.connect and args.with_unproxied,
        )
    if isinstance(args, ChecksInStateRequest):
        if args.peer_name or args.node_meta_filters or args.source.node:
            return None
        return ChecksInStateRequest(token=token, namespace=namespace, state=args.state)
    return KeyRequest(token=token, namespace=namespace, key=args.key) if isinstance(args, KeyRequest) else None


def encode_key(parts: tuple[str, ...]) -> bytes:
    """Return bytes that sort as the tuple does."""
    return "\0\0".join([part.replace("\0", "\0\1") for part in parts]).encode("utf-8", "surrogatepass")
