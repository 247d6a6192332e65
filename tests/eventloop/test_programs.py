"""Other programs run as in a shell, also under uvloop."""

import signal
from pathlib import Path

import uvloop

from eventloop.programs import run_program


def run(args: list[str], stdin: bytes | None = None) -> tuple[bytes, int]:
    async def main() -> tuple[bytes, int]:
        async with run_program(args, stdin) as program:
            return await program.output.read(), await program.wait()

    return uvloop.run(main())


def test_standard_streams_can_be_opened_by_name() -> None:
    data = b"x" * 1_000_000
    assert run(["sh", "-ec", "cat /dev/stdin > /dev/stdout; echo end > /dev/stderr"], data) == (data + b"end\n", 0)


def test_a_program_may_ignore_its_input() -> None:
    assert run(["sh", "-c", "exit 3"], b"x" * 1_000_000) == (b"", 3)


def test_a_script_without_an_interpreter_runs_in_the_shell(tmp_path: Path) -> None:
    script = tmp_path / "script"
    script.write_text("echo $1")
    script.chmod(0o700)
    assert run([str(script), "hello"]) == (b"hello\n", 0)


async def test_an_abandoned_program_is_killed() -> None:
    async with run_program(["sleep", "600"]) as program:
        pass
    assert program.exit_code == -signal.SIGKILL
