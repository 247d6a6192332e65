"""`demo`."""

import asyncio

from agent.cli.flags import Flags, check_argument_count
from agent.cli.output import fail


def demo(flags: Flags) -> int:
    """Run a complete cluster on this machine."""
    from agent.demo.cluster import run_demo

    problem = check_argument_count(flags)
    if problem:
        return fail(problem)
    return asyncio.run(run_demo(flags["once"], flags["http-port"]))
