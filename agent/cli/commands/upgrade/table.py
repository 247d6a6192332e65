"""The flags and help texts of the commands in this package."""

from agent.cli.command import BOTH, FORMAT, Command, Flag

GROUPS = {
    "upgrade": (
        "Helps you upgrade lictor",
        """
Prepares an upgrade to this release, or the return from it. docs/upgrading.md describes all steps.

    $ lictor upgrade check
""",
    ),
}

COMMANDS: dict[str, Command] = {
    "upgrade check": Command(
        ".check",
        "check",
        "Lists the upgrade notes that concern a cluster",
        (
            Flag("all", "Also list the important notes that cannot be checked by reading a cluster.", "bool", False),
            Flag("back", "List what keeps this datacenter from returning to the previous release.", "bool", False),
            FORMAT,
            Flag("from", "Release that you upgrade from, such as 0.8. By default, that of the oldest agent."),
            Flag("snapshot", "Check this snapshot, without asking an agent. It needs -from or -back.", names="file"),
        ),
        """
Run this with the new release, before you upgrade any agent. It reads a snapshot of the datacenter and the settings of
the agent that it asks, and lists the upgrade notes that concern them, with the entries and services by name.
It changes nothing. The token needs acl:write and agent:read. Run it in each datacenter.

The exit code is 0 if nothing has to be reviewed first, 2 if something does, and 1 if not everything could be checked.
""",
        "",
        BOTH,
        "Error checking the cluster",
    ),
}
