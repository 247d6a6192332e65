"""`kubernetes redirector`: redirects the connections of a node's Pods, so that they need no NET_ADMIN."""

import asyncio
import os
from pathlib import Path

from agent.cli.flags import Flags, limit_arguments
from agent.cli.output import fail
from agent.telemetry.logs import configure_logging
from eventloop.tasks import run_until_signal
from kubernetes_controller.nodes.redirector import RedirectError, Redirector, check_rules
from model.go.errors import go_text


def run(flags: Flags) -> int:
    """Serve the Pods of this node until SIGTERM."""
    limit_arguments(flags)
    if not os.environ.get("NODE_NAME"):
        return fail("NODE_NAME must be set: this command is meant to be run by lictor's manifests")
    configure_logging(flags["log-level"], False)
    try:
        check_rules()
        asyncio.run(run_until_signal(Redirector(Path(flags["networks"])).run()))
    except RedirectError as error:
        return fail(f"Error: cannot load rules, which needs nftables, NET_ADMIN and SYS_ADMIN: {error}")
    except OSError as error:
        return fail(f"Error: -networks: {go_text(error)}")
    return 0
