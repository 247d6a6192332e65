"""Version gates: features that have to wait until all servers of the datacenter are upgraded."""

from model.compat.log_formats import LogFormat
from model.errors import RpcError
from server.query.context import Context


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
