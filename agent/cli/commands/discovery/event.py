"""`event`: fires a user event."""

from agent.cli.client import create_client
from agent.cli.flags import Flags
from agent.cli.output import fail


def event(flags: Flags) -> int:
    """Send a user event."""
    if not flags["name"]:
        return fail("Event name must be specified")
    if len(flags.arguments) > 1:
        return fail("Too many command line arguments.")
    from agent.cli.commands.discovery.remote_exec import check_filters

    problem = check_filters(flags)
    if problem:
        return fail(problem)
    payload = flags.arguments[0].encode("utf-8", "surrogateescape") if flags.arguments else b""
    params = {"node": flags["node"], "service": flags["service"], "tag": flags["tag"]}
    result = create_client(flags).call("PUT", f"/v1/event/fire/{flags['name']}", params, payload)
    print(f"Event ID: {result['ID']}")
    return 0
