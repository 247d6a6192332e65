"""Route descriptions, declared next to their handlers, from which the OpenAPI document is generated.

Types are written as in Python: a `Wire` struct, `list[str]`, `dict[str, Any]`, `X | None`; and, where there is no
struct, by example: `{"ID": str}` is an object with that member, `[str]` an array. Handling a request uses none of this.
"""

from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple

ParamKind = Literal["text", "number", "flag", "truth", "duration"]
"""`flag`: only its presence matters, not its value; `truth`: true or false; `duration`: such as `10s`."""


class Param(NamedTuple):
    """A query parameter; `many`: it may be repeated; `choice`: its only allowed values."""

    name: str
    text: str
    kind: ParamKind = "text"
    many: bool = False
    required: bool = False
    choice: tuple[str, ...] = ()


class Raw(NamedTuple):
    """A body that is not JSON: its content type and description."""

    content_type: str
    text: str


class NoBody(str):
    """The description of an error without a body."""


@dataclass(frozen=True)
class Operation:
    """One form of a route.

    `rest` is a template for what follows a prefix route's path, such as `{kind}/{name}`; `body` and `answer` are types
    (see above), `Raw`, or None for nothing; `also` lists content types that the response may have beside JSON;
    `statuses` describes the statuses other than 200; `summary` replaces the handler's docstring.
    """

    rest: str | None = None
    query: tuple[Param, ...] = ()
    body: Any = None
    answer: Any = None
    also: tuple[str, ...] = ()
    statuses: dict[int, str] = field(default_factory=dict)
    summary: str = ""


# Common parameters

DC = Param("dc", "Datacenter to query; by default, the agent's own.")
STALE = Param("stale", "Any server may answer, not only the leader.", "flag")
CONSISTENT = Param("consistent", "The leader first confirms that it is still the leader.", "flag")
LEADER = Param("leader", "The leader answers even if the agent has `discovery_max_stale`.", "flag")
MAX_STALE = Param("max_stale", "Like `stale`, for data at most this old.", "duration")
INDEX = Param("index", "Wait until the response's `X-Consul-Index` is above this.", "number")
WAIT = Param("wait", "How long to wait with `index`, at most 10 minutes.", "duration")
FILTER = Param("filter", "Expression that rows must match.")
NEAR = Param("near", "Sort by distance from this node; `_agent` means this agent.")
NODE_META = Param("node-meta", "`key:value` that the node must have.", many=True)
CACHED = Param("cached", "The agent may answer from its cache; see `Cache-Control`.", "flag")
PEER = Param("peer", "Cluster that the instances were imported from.")
MERGE = Param("merge-central-config", "Merge `proxy-defaults` and `service-defaults` into proxies.", "flag")
CAS = Param("cas", "Only if the entry's ModifyIndex is still this; 0: only if there is none.", "number")
NOTE = Param("note", "Text that becomes the check's output.")
HASH = Param("hash", "Wait until the response's hash differs from this one.")

ASK = (DC, STALE, CONSISTENT, LEADER, MAX_STALE)
"""Parameters that select the datacenter, the server and the consistency of a read."""
READ = (*ASK, INDEX, WAIT)
"""A read that can wait for a change."""
ROWS = (*READ, FILTER)
"""A read of rows that can be filtered."""
WRITE = (DC,)
