"""The health filter that client agents of Consul 1.19 and later leave to the servers.

The documentation says which callers filter and why, but not what each number means. 0 must mean no filter, as older
agents send nothing. Otherwise the filter is inferred from the caller: HTTP requests carry the caller's address and have
only one filter, `?passing`; DNS excludes critical instances.
"""

from model.kinds import CRITICAL, PASSING
from model.structs.catalog import CheckServiceNode
from model.structs.catalog_rpc import ServiceSpecificRequest


def filter_by_health(args: ServiceSpecificRequest, rows: list[CheckServiceNode]) -> list[CheckServiceNode]:
    """Return the instances that are healthy enough for the caller: all of them, unless a filter is requested."""
    if not args.health_filter_type:
        return rows
    if args.source.ip:
        return [row for row in rows if all(check.status == PASSING for check in row.checks or ())]
    return [row for row in rows if all(check.status != CRITICAL for check in row.checks or ())]
