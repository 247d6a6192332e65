"""Version gates: features that have to wait until all servers of the datacenter are upgraded."""

from model.compat.log_formats import USED_PREFIX, LogFormat, name_release
from model.errors import RpcError
from server.query.context import Context
from server.query.writes import write_metadata


def find_older_servers(context: Context, log_format: LogFormat) -> list[str]:
    """Return the names of the servers that do not support `log_format`."""
    return [
        member.name
        for member in context.server_members()
        if member.status in ("alive", "failed") and member.log_format < log_format
    ]


def require_current_servers(context: Context, what: str, log_format: LogFormat) -> None:
    """Raise RpcError while a server lacks `log_format`: it would drop `what` from the log, or stop at it."""
    if older := find_older_servers(context, log_format):
        raise RpcError(f"{what} need newer servers: upgrade {', '.join(sorted(older))} first")


async def record_use(context: Context, what: str, log_format: LogFormat) -> None:
    """Call this just before a write that earlier releases would damage, so that they refuse the data from then on.

    Raises RpcError while a server lacks `log_format`, and RaftError.
    """
    require_current_servers(context, what, log_format)
    await write_metadata(context, f"{USED_PREFIX}{log_format}/{what}", name_release(log_format))
