"""OS service checks: pass if systemd runs the unit. An unknown state results in a warning."""

import asyncio

from agent.checks.probe import ProbeContext, Result, probe_timeout
from eventloop.programs import run_program
from model.go.errors import system_text
from model.kinds import CRITICAL, PASSING, WARNING
from model.structs.catalog import CheckType


async def probe_os_service(check: CheckType, tools: ProbeContext) -> Result:
    """Run an OS service check once."""
    name = check.os_service
    try:
        async with asyncio.timeout(probe_timeout(check)):
            code, output = await _show_unit(name)
    except TimeoutError:
        return WARNING, f'Unable to find the state of OS service "{name}": context deadline exceeded'
    except (OSError, ValueError) as error:
        return WARNING, f'Unable to find the state of OS service "{name}": systemctl: {system_text(error)}'
    if code != 0:
        reason = output.strip().partition("\n")[0] or f"systemctl: exit status {code}"
        return WARNING, f'Unable to find the state of OS service "{name}": {reason}'
    return parse_state(name, output)


def parse_state(name: str, output: str) -> Result:
    """Return the status of a unit from the output of `systemctl show`."""
    state = dict(line.split("=", 1) for line in output.splitlines() if "=" in line)
    active = state.get("ActiveState", "")
    if not active:
        return WARNING, f'Unable to find the state of OS service "{name}": systemd does not report it'
    if active in ("active", "reloading"):
        return PASSING, f'OS service "{name}" is healthy'
    if state.get("LoadState") == "not-found":
        return CRITICAL, f'OS service "{name}" does not exist in systemd'
    return CRITICAL, f'OS service "{name}" is unhealthy: {active} ({state.get("SubState", "unknown")})'


async def _show_unit(name: str) -> tuple[int, str]:
    """Run `systemctl show`; returns its exit code and output."""
    async with run_program(["systemctl", "show", "--property=LoadState,ActiveState,SubState", "--", name]) as program:
        output = await program.output.read()
        return await program.wait(), output.decode("utf-8", "replace")
