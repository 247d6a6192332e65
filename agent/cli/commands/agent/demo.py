"""`demo`."""

import asyncio

from agent.cli.flags import Flags, limit_arguments


def demo(flags: Flags) -> int:
    """Run a complete cluster on this machine."""
    from agent.demo.cluster import run_demo

    limit_arguments(flags)
    return asyncio.run(run_demo(flags["once"], flags["http-port"]))
