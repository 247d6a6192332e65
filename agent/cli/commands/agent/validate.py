"""`validate`: checks configuration files without starting an agent."""

import os
import sys

from agent.cli.flags import Flags
from agent.cli.output import fail


def validate(flags: Flags) -> int:
    """Validate configuration files."""
    from agent.config.settings import NO_DATA_DIR, ConfigError
    from agent.preflight import check_files

    if not flags.arguments:
        return fail("Must specify at least one config file or directory")
    try:
        sources = [("config-dir" if os.path.isdir(name) else "config-file", name) for name in flags.arguments]
        warnings, start_errors = check_files(sources, flags["config-format"])
    except ConfigError as error:
        hint = "\nSpecify all of the agent's files together, such as /etc/lictor.d" if str(error) == NO_DATA_DIR else ""
        return fail(f"Config validation failed: {error}{hint}")
    if not flags["quiet"]:
        for warning in warnings:
            print(warning, file=sys.stderr)
        for start_error in start_errors:
            print(f"An agent will not start with it: {start_error}", file=sys.stderr)
        print("Configuration is valid!")
    return 0
