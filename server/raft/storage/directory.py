"""The directory of a server's Raft state, below its data directory.

That is `raft`, unless a Consul server's log was there first: nothing of Consul's is ever changed, so ours then goes
beside it, into `raft-lictor`, and stays there even when Consul's is deleted one day.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from server.raft.hashicorp.stopped_server import has_state

IDENTITY: Final = ("identity.json", "identity.copy.json")
"""The file that identifies a directory's server, and its copy: if both were lost, the whole log would be useless."""


def raft_directory(data_dir: Path) -> Path:
    """Return the directory of lictor's log and snapshots; it need not exist."""
    default, separate = data_dir / "raft", data_dir / "raft-lictor"
    if separate.exists():
        return separate
    ours = any((default / name).exists() for name in IDENTITY)
    return separate if has_state(default) and not ours else default
