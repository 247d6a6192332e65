"""Operator: how long a datacenter keeps the history of keys, dead nodes and dead services."""

import msgspec

from model.commands import CommandType
from model.compat.log_formats import LogFormat
from model.errors import InvalidHistorySetting, InvalidReapingSetting
from model.go.durations import SECOND, format_duration
from model.go.json import encode_json
from model.store.watches import Watch
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.operator import (
    IndexedRetention,
    Retention,
    RetentionSetRequest,
    SystemMetadataEntry,
    SystemMetadataRequest,
)
from server.compat.older_servers import require_current_servers
from server.query.authorizer import authorizer
from server.query.context import Context
from server.query.registry import read, write
from server.query.writes import propose, serialize_writes
from server.state.small_tables import RETENTION

MAX_HISTORY_BYTES = 64 << 20
"""A single change may evict all older ones, which must not block the event loop."""
MAX_PREFIXES, MAX_PREFIX_LENGTH = 64, 512
MIN_TIMEOUT = 60 * SECOND


@read("Operator.Retention")
def get_retention(context: Context, args: DCSpecificRequest, watch: Watch | None) -> IndexedRetention:
    """Return the settings. Any valid token may read `dead_service_timeout`, which agents apply themselves."""
    authz, metadata = authorizer(context, args), context.fsm.store.metadata
    index = metadata.list_all(watch)[1]
    settings = metadata.retention()
    if not authz.allowed("operator", "read"):
        settings = Retention(dead_service_timeout=settings.dead_service_timeout)
    return IndexedRetention(retention=settings, index=index)


@write("Operator.RetentionSet")
@serialize_writes
async def set_retention(context: Context, args: RetentionSetRequest) -> bool:
    """Replace the settings; False when a check-and-set did not match."""
    authorizer(context, args).require("operator", "write")
    _validate(args.retention)
    require_current_servers(context, "retention settings", LogFormat.RELEASE_0_5)
    if args.cas and args.retention.modify_index != context.fsm.store.metadata.retention().modify_index:
        return False
    value = encode_json(msgspec.structs.replace(args.retention, modify_index=0), False).decode()
    entry = SystemMetadataEntry(key=RETENTION, value=value)
    await propose(context, CommandType.SYSTEM_METADATA, SystemMetadataRequest(op="upsert", entry=entry))
    return True


def _validate(settings: Retention) -> None:
    if not 0 <= settings.key_history_bytes <= MAX_HISTORY_BYTES:
        raise InvalidHistorySetting.with_text(f"Invalid KeyHistoryBytes: it must be between 0 and {MAX_HISTORY_BYTES}")
    prefixes = settings.key_history_prefixes or []
    if len(prefixes) > MAX_PREFIXES or any(len(prefix) > MAX_PREFIX_LENGTH for prefix in prefixes):
        raise InvalidHistorySetting.with_text(
            f"Invalid KeyHistoryPrefixes: at most {MAX_PREFIXES}, of {MAX_PREFIX_LENGTH} characters each"
        )
    timeouts = {"DeadNodeTimeout": settings.dead_node_timeout, "DeadServiceTimeout": settings.dead_service_timeout}
    for name, timeout in timeouts.items():
        if timeout and timeout < MIN_TIMEOUT:
            raise InvalidReapingSetting.with_text(
                f"Invalid {name}: it must be 0 or at least {format_duration(MIN_TIMEOUT)}"
            )
