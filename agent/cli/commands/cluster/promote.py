"""`cluster promote`: lets a restored copy take the place of its original."""

from agent.cli.client import create_client
from agent.cli.flags import Flags, limit_arguments

TIMEOUT = 90.0


def promote(flags: Flags) -> int:
    """Declare the original lost."""
    limit_arguments(flags)
    api = create_client(flags, timeout=TIMEOUT)
    reply = api.put("/v1/cluster/promotion", {"Force": flags["force"], "Renew": flags["renew"]})
    if not reply["IsChanged"]:
        print("This cluster is no copy, or has been promoted. Nothing was changed.")
        return 0
    print("This cluster has taken the place of its original, whose servers are kept out from now on.")
    if reply["HasFormerKey"]:
        print("It has the original's gossip key again, so the hosts and datacenters that have survived follow.")
    elif not flags["renew"]:
        print("It keeps its own gossip key, so the hosts and datacenters that have survived do not follow.")
    print(
        "If `lictor members` lacks a host after a minute, run `lictor cluster join` there. For a datacenter, run\n"
        "`lictor join -wan ADDRESS` here, and for a peer that is not connected, establish the peering again."
    )
    return 0
