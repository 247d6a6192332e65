"""Virtual addresses that are assigned to services manually, such as Kubernetes' cluster IPs."""

import ipaddress

import msgspec

from model.commands import CommandType
from model.errors import RpcError
from model.structs.operator import AssignVirtualIPsRequest, AssignVirtualIPsResponse
from server.query.authorizer import authorizer, scope
from server.query.context import Context
from server.query.registry import write
from server.query.writes import propose

MAX_ADDRESSES = 8


@write("Internal.AssignManualServiceVIPs")
async def assign(context: Context, args: AssignVirtualIPsRequest) -> AssignVirtualIPsResponse:
    """Replace the addresses of a service. Raises RpcError for an invalid IPv4 address."""
    authorizer(context, args).require("mesh", "write")
    addresses = args.manual_vips or []
    if len(addresses) > MAX_ADDRESSES:
        raise RpcError(f"cannot associate more than {MAX_ADDRESSES} manual virtual IPs with the same service")
    for raw_address in addresses:
        try:
            address: object = ipaddress.ip_address(raw_address)
        except ValueError:
            address = "<nil>"
        if not isinstance(address, ipaddress.IPv4Address):
            raise RpcError(f'"{address}" is not a valid IPv4 address')
    args = msgspec.structs.replace(args, namespace=scope(context, args, args.namespace).namespace, token="")
    response: AssignVirtualIPsResponse = await propose(context, CommandType.MANUAL_VIRTUAL_IPS, args)
    return response
