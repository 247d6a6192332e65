"""The filter by health that client agents from Consul 1.19 on leave to the servers.

What is documented is who filters and what for, not which number stands for what; that an agent has no wish is 0, as
older ones send nothing. The rest follows from who asks. Over HTTP there is one filter, `?passing`, and such requests
bear the caller's address. DNS names none that is critical.
"""

from model.structs.catalog import CheckServiceNode
from model.structs.catalog_rpc import ServiceSpecificRequest


def filter_by_health(args: ServiceSpecificRequest, rows: list[CheckServiceNode]) -> list[CheckServiceNode]:
    """Return the instances that are healthy enough for who asks: all of them, unless a filter is wished for."""
    if not args.health_filter_type:
        return rows
    if args.source.ip:
        return [row for row in rows if all(check.status == "passing" for check in row.checks or ())]
    return [row for row in rows if all(check.status != "critical" for check in row.checks or ())]
