"""Common parts of calls: the options of a read and the metadata of its reply, flattened into each request and
reply.
"""

from model.codec.wire import Duration, RequestNamespace, Wire


class Query(Wire, frozen=True):
    """Options of a read.

    `min_query_index` above 0 makes it a blocking query of at most `max_query_time` (0: the server's default).
    `allow_stale` lets any server reply, `require_consistent` makes the leader confirm its leadership first. The
    fields on caching are for the agent; servers ignore them.
    """

    token: str = ""
    min_query_index: int = 0
    max_query_time: Duration = 0
    allow_stale: bool = False
    require_consistent: bool = False
    use_cache: bool = False
    max_stale_duration: Duration = 0
    max_age: Duration = 0
    must_revalidate: bool = False
    stale_if_error: Duration = 0
    filter: str = ""
    allow_not_modified_response: bool = False
    namespace: RequestNamespace = ""


class Meta(Wire, frozen=True):
    """Metadata of a reply; `index` is never 0 once the query path has set it."""

    index: int = 0
    last_contact: Duration = 0
    known_leader: bool = False
    consistency_level: str = ""
    not_modified: bool = False
    backend: int = 0
    results_filtered_by_acls: bool = False

    @property
    def refused(self) -> bool:
        """Whether the query was refused without reading the state, so that the reply carries no information."""
        return self.index == 0


def index_of(reply: object, default: int = 0) -> int:
    """Return the index of a reply, or `default` for one without metadata: some are plain lists."""
    return reply.index if isinstance(reply, Meta) else default


class Empty(Wire, frozen=True):
    """Arguments or a reply without fields."""
