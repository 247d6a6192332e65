"""The leader's check for fields that the servers of earlier releases drop from the log.

While there is such a server, a row must not have them: replicas would diverge, and the fields would be lost here too
once that server had led or sent its snapshot. `model.compat.newer_fields` lists the fields.
"""

from typing import Any

from model.compat.log_formats import LogFormat
from model.compat.newer_fields import find_requirement
from server.compat.older_servers import require_current_servers
from server.query.context import Context


def require_known_fields(context: Context, value: Any) -> None:
    """Raise RpcError if a server here would drop a row, a field of it, or a field of a part of an entry."""
    if (requirement := find_requirement(value)) is not None:
        assert requirement[1] <= LogFormat.RELEASE_0_8, "a later format also needs `record_use`"
        require_current_servers(context, *requirement)
