"""Script checks: a program's exit code is the status (0 passes, 1 warns, others fail)."""

import asyncio

from agent.checks.probe import OutputTail, ProbeAborted, ProbeContext, Result
from eventloop.programs import run_program
from model.go.durations import SECOND, format_duration
from model.go.errors import file_text, system_text
from model.kinds import CRITICAL, PASSING, WARNING
from model.structs.catalog import CheckType

SCRIPT_TIMEOUT = 30 * SECOND
STATUS_OF = {0: PASSING, 1: WARNING}


async def probe_script(check: CheckType, tools: ProbeContext) -> Result:
    """Run a script check once. Raises ProbeAborted; at the timeout, the program and its child processes are killed."""
    arguments = list(check.script_args or ())
    if not arguments[0]:
        raise ProbeAborted("exec: no command")
    limit = check.timeout if check.timeout > 0 else SCRIPT_TIMEOUT
    output = OutputTail(tools.output_limit(check))
    try:
        async with run_program(arguments) as program, asyncio.timeout(limit / SECOND):
            while chunk := await program.output.read(65536):
                output.write(chunk)
            code = await program.wait()
    except TimeoutError:
        suffix = f"\n\n{output.text_with_note()}" if output.total else ""
        raise ProbeAborted(f"Timed out ({format_duration(limit)}) running check{suffix}") from None
    except OSError as error:
        raise ProbeAborted(_describe_start_error(arguments[0], error)) from None
    except ValueError as error:  # A NUL in an argument.
        raise ProbeAborted(f"exec: {error}") from None
    return STATUS_OF.get(code, CRITICAL), output.text_with_note()


def _describe_start_error(program: str, error: OSError) -> str:
    if "/" in program:
        return file_text("fork/exec", program, error)
    if isinstance(error, FileNotFoundError | PermissionError):  # The search has passed over what it may not run.
        return f'exec: "{program}": executable file not found in $PATH'
    return f'exec: "{program}": {system_text(error)}'
