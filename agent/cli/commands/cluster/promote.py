"""`cluster promote`: lets a restored copy take the place of its original."""

import sys

from agent.cli.client import create_client
from agent.cli.commands.cluster.backup import Choices, resume_backups
from agent.cli.commands.cluster.backup_records import BackupRecords
from agent.cli.commands.cluster.existing_host import open_agent
from agent.cli.errors import CommandError
from agent.cli.flags import Flags, limit_arguments
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError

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
    _continue_backups(flags, api.within(""))
    return 0


def _continue_backups(flags: Flags, api: ApiClient) -> None:
    """Set up the backups that the original had, or say what keeps this host from it."""
    try:
        records = BackupRecords(api)
        if records.find_latest() is not None:
            resume_backups(open_agent(flags), api, records, Choices())
    except (CommandError, ApiError, OSError) as error:
        print(f"Warning: the backups do not continue yet (`lictor cluster backup -resume`). {error}", file=sys.stderr)
