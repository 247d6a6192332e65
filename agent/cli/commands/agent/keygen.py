"""`keygen`: generates a key for gossip encryption, or for snapshots."""

import base64
import os
import sys

from agent.cli.flags import Flags


def keygen(flags: Flags) -> int:
    """Generate a key."""
    if not flags["age"]:
        print(base64.b64encode(os.urandom(32)).decode())
        return 0
    from agent.cli.snapshots.encryption import create_identity

    private_key, public_key = create_identity()
    print(f"# public key: {public_key}\n{private_key}")
    print(
        f"Keep the private key away from the cluster. Encrypt snapshots with -encrypt-to={public_key}", file=sys.stderr
    )
    return 0
