"""`keygen`: generates a key for gossip encryption."""

import os

from agent.cli.flags import Flags

"""The oldest and the newest supported protocol between agents; the oldest is used."""


def keygen(flags: Flags) -> int:
    """Generate a gossip key."""
    import base64

    print(base64.b64encode(os.urandom(32)).decode())
    return 0
