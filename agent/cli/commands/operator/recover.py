"""`operator raft recover`: restores a cluster after the permanent loss of a quorum.

Running servers determine which of them has the latest data; with `-data-dir`, a stopped one is prepared instead.
"""

from __future__ import annotations

import fcntl
import os
from pathlib import Path

from agent.cli.client import create_client
from agent.cli.flags import Flags, limit_arguments
from agent.cli.output import confirm, fail, format_columns
from model.go.errors import go_text
from server.raft.errors import ConfigurationError, CorruptLog
from server.raft.storage.directory import raft_directory
from server.raft.storage.recovery import DirectoryState, inspect_directory, write_peers

CONFIRMATION = "recover"
"""The word that the operator must type."""


def recover(flags: Flags) -> int:
    """Show this server's data, explain the recovery, and prepare it after a confirmation."""
    limit_arguments(flags)
    if not flags["data-dir"]:
        return _recover_running(flags)
    data_dir = Path(flags["data-dir"])
    try:
        lock = _lock_directory(data_dir)
    except BlockingIOError:
        return fail(f"Error: the agent of {data_dir} is running. Stop it first, on every surviving server")
    except OSError as error:
        return fail(f"Error opening {data_dir}: {go_text(error)}")
    try:
        server_state = inspect_directory(data_dir)
        _print_state(server_state)
        if flags["inspect"]:
            return 0
        return _prepare_recovery(data_dir, server_state, flags["yes"])
    except (CorruptLog, ConfigurationError) as error:
        return fail(f"Error: {error}")
    except OSError as error:
        return fail(f"Error: {go_text(error)}")
    finally:
        os.close(lock)


def _recover_running(flags: Flags) -> int:
    """Show the surviving servers, and restart the cluster from the best one after a confirmation."""
    api = create_client(flags)
    cluster_state = api.get("/v1/operator/raft/recover")
    rows = [["Node", "Address", "State", "Last term", "Last entry"]]
    for voter in cluster_state["Voters"]:
        last_entry = [str(voter[key] or "") for key in ("LastTerm", "LastIndex")]
        rows.append([voter["Node"] or "(unknown)", voter["Address"], voter["State"], *last_entry])
    print("\n".join(format_columns(rows)))
    print(f"\nThere is no leader: {cluster_state['Summary']}.")
    if flags["inspect"]:
        return 0
    print(
        f"""
What recovery does
  {cluster_state["Survivor"]} continues alone with its data, and becomes leader at once. Servers without data, and
  survivors with less, join it automatically and vote again once they have been healthy for a while. Writes that only
  the lost servers had are lost for good.

Before you continue
  If you can start enough of the lost servers with their data (a disk that was not mounted, a machine that was switched
  off), or reconnect them to the network, do that instead: nothing is lost then. If a lost server returns later, start
  it without its old data.
"""
    )
    if not flags["yes"] and not confirm(CONFIRMATION):
        return fail("Nothing was changed.")
    result = api.put("/v1/operator/raft/recover")
    print(f"{result['Survivor']} leads the cluster. `lictor operator raft list-peers` shows who joins it.")
    return 0


def _lock_directory(data_dir: Path) -> int:
    """Acquire the lock that a running agent would hold. Raises BlockingIOError, OSError."""
    lock = os.open(data_dir / "lock", os.O_RDWR | os.O_CLOEXEC)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        os.close(lock)
        raise
    return lock


def _print_state(server_state: DirectoryState) -> None:
    configuration = server_state.configuration
    print(f"Server ID:     {server_state.server_id or '(unknown)'}")
    print(f"Last term:     {server_state.last_term}")
    print(f"Last entry:    {server_state.last_index}")
    print(f"Snapshot at:   {server_state.snapshot_index}")
    for remark in server_state.remarks:
        print(f"Remark:        {remark}")
    rows = [["ID", "Address", "Voter", "This server"]]
    for name in sorted(configuration.members()):
        votes = str(configuration.is_voter(name)).lower()
        rows.append(
            [name, configuration.addresses.get(name, ""), votes, "yes" if name == server_state.server_id else ""]
        )
    print("\nRaft peers, as known to this server:\n")
    print("\n".join(format_columns(rows)))
    voters = len(configuration.voters)
    print(f"\n{voters} of them vote, so the cluster needs {voters // 2 + 1} for a quorum.")


def _prepare_recovery(data_dir: Path, server_state: DirectoryState, is_confirmed: bool) -> int:
    server_id = server_state.server_id
    address = server_state.configuration.addresses.get(server_id, "")
    if not address:
        return fail(f"Error: this server ({server_id or 'of unknown ID'}) is not in the Raft configuration")
    print(
        f"""
What recovery does
  This server replaces the members above and becomes leader at once. Everything in its log counts as committed, up to
  entry {server_state.last_index}. Writes that only the lost servers had are lost for good.

Before you continue
  1. If you can start enough of the lost servers again, do that instead: nothing is lost then.
  2. Stop every surviving server, and run `lictor operator raft recover -inspect -data-dir=...` on each.
  3. Recover only the one with the highest last term and, among those, the highest last entry.

Afterwards
  4. Start this server.
  5. On every other survivor, move the data directory away before you start it: it joins empty and receives the state.
     A survivor that starts with its old data could form a second cluster.
"""
    )
    if not is_confirmed and not confirm(CONFIRMATION):
        return fail("Nothing was changed.")
    path = raft_directory(data_dir) / "peers.json"
    write_peers(path, [(server_id, address, True)])
    print(f"Wrote {path}. Start this server now: it continues alone, and the others can join it.")
    return 0
