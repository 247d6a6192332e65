"""`services balance`: load balancing at `connect()`, and what `lictor check` says about it."""

from contextlib import ExitStack
from pathlib import Path

from agent.balancer.kernel import MAX_SERVICES, Kernel, KernelError, check_support, is_abandoned, remove_state
from agent.cli.client import read_api_config
from agent.cli.flags import Flags
from agent.cli.output import fail
from agent.diagnostics.findings import Finding, Result


def balance(flags: Flags) -> int:
    """Run until SIGTERM, or remove the pinned state."""
    directory = Path(flags["pin-dir"])
    if flags.arguments:
        return fail("Should have no non-flag arguments.")
    if flags["undo"] == bool(flags["cgroup"]):
        return fail("One of -cgroup and -undo is required, and only one")
    if not all(Path(path).is_absolute() for path in flags["cgroup"]):
        return fail("-cgroup must be an absolute path, such as /sys/fs/cgroup/system.slice")
    if not 0 < flags["max-services"] <= MAX_SERVICES:
        return fail(f"-max-services must be from 1 to {MAX_SERVICES}")
    try:
        if not flags["undo"]:
            return _run(flags, directory)
        print("Connections are no longer balanced" if remove_state(directory) else f"Nothing is pinned in {directory}")
    except (KernelError, OSError) as error:
        return fail(f"Error: {error}")
    return 0


def _run(flags: Flags, directory: Path) -> int:
    import uvloop

    from agent.balancer.follower import Follower
    from agent.telemetry.logs import configure_logging
    from eventloop.open_files import raise_file_limit
    from eventloop.tasks import run_until_signal
    from http_client.api.client import AsyncApiClient

    try:
        configure_logging(flags["log-level"], flags["log-json"])
    except ValueError as error:
        return fail(str(error))
    raise_file_limit()  # Each service has two maps and two connections.
    config = read_api_config(flags.values)._replace(params={})
    api, has_token = AsyncApiClient(config), config.token not in ("", "anonymous")
    names = {name.lower().removeprefix("default/") for name in flags["service"]}

    async def follow(kernel: Kernel) -> None:
        try:
            await Follower(api, has_token, kernel, names, flags["max-services"]).run()
        except ExceptionGroup as errors:
            if isinstance(error := errors.exceptions[0], OSError):
                raise KernelError(f"the kernel rejected a link or a table: {error}") from None
            raise
        finally:
            await api.close()

    with ExitStack() as stack:
        uvloop.run(run_until_signal(follow(Kernel(directory, list(map(Path, flags["cgroup"])), stack))))
    print("Connections are balanced among the last known instances until the next start, or -undo")
    return 0


def diagnose_balancer(pin_dir: str) -> Finding:
    """Return whether this host and account can balance, and whether pinned state has lost its process."""
    try:
        check_support(Path(pin_dir))
        if is_abandoned(Path(pin_dir)):
            text = "no balancer is running, so connections go to the instances that were healthy when it stopped"
            return Finding(Result.FAULT, "balancer", text, "Start `lictor services balance`, or run it with -undo.")
    except (KernelError, OSError) as error:
        return Finding(Result.FAULT, "balancer", str(error))
    return Finding(Result.OK, "balancer", "this kernel and account can balance connections")
