"""This host's agent, as `lictor cluster` starts, stops and waits for it."""

import contextlib
import signal
import sys
import time
from collections.abc import Callable, Iterator

from agent.cli.client import read_api_config
from agent.cli.commands.cluster.host import Host, find_http_address
from agent.cli.commands.cluster.supervisors import ForegroundProcess, choose_supervisors
from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from agent.config.settings import Config
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError

START_TIMEOUT = 90.0


class LocalAgent:
    """The agent of a host, and its snapshot agent. The methods raise CommandError."""

    def __init__(self, flags: Flags) -> None:
        self.host = Host(flags)
        self.config = self.host.read_config() if self.host.is_set_up() else None
        self.supervisor, self.backup = choose_supervisors(self.host)
        self.foreground = None
        if flags.values.get("foreground"):
            if self.supervisor.is_running():
                raise CommandError("The agent is already running. Run `lictor cluster stop` first")
            self.supervisor = self.foreground = ForegroundProcess(self.host)

    def require_config(self) -> Config:
        """Return the configuration of a host that is set up."""
        if self.config is None:
            raise CommandError(
                f"There is no {self.host.config_file}: run `lictor cluster init` or `join` first, or use the user and "
                "the -config-dir with which this host was set up"
            )
        return self.config

    def start(self) -> None:
        """Start what is not running, without waiting for it."""
        self.supervisor.start()
        if self.host.backup_dir.is_dir():
            self.backup.start()

    def stop(self) -> bool:
        """Stop both; returns whether the agent was running."""
        self.backup.stop()
        return self.supervisor.stop()

    def wait_in_foreground(self) -> int:
        """Return the command's exit code: at once, or with -foreground when the agent has stopped."""
        if self.foreground is None:
            return 0
        sys.stdout.flush()
        exit_code = self.foreground.wait()
        choose_supervisors(self.host)[1].stop()  # `self.backup` would kill its own child, which must deregister.
        return exit_code

    def connect(self, secret: str, timeout: float = 15) -> ApiClient:
        """Return a client of the agent's API."""
        address = find_http_address(self.require_config())
        return ApiClient(read_api_config({"http-addr": address, "token": secret}, {}), timeout)

    def wait_until_registered(self, api: ApiClient) -> None:
        """Wait until the catalog has this very agent, and not a predecessor with its name."""
        config = self.require_config()

        def is_registered() -> bool:
            node = (api.get(f"/v1/catalog/node/{config.node_name}") or {}).get("Node")
            if not node or node["ID"] != self.host.read_node_id():
                return False
            # The leader registers members without tagged addresses.
            return bool(node["TaggedAddresses"]) and node["Address"] == config.advertise_addr

        self.wait_for("joined the cluster", is_registered)

    def wait_for(self, what: str, is_done: Callable[[], bool]) -> None:
        """Wait until the agent has done `what`. `is_done` may raise ApiError."""
        deadline, problem = time.monotonic() + START_TIMEOUT, ""
        while not self.supervisor.has_exited() and time.monotonic() < deadline:
            try:
                if is_done():
                    return
                problem = ""
            except ApiError as error:
                problem = f": {str(error).splitlines()[0]}"
            time.sleep(0.1)
        state = "exited" if self.supervisor.has_exited() else f"not {what} in {START_TIMEOUT:.0f} seconds{problem}"
        log = "".join(f"\n  {line}" for line in self.supervisor.read_log())
        if self.foreground is not None:
            self.stop()
        raise CommandError(
            f"The agent has {state}.{log and ' Its log ends with:'}{log}\nRemove the cause, and run the command again."
        )


@contextlib.contextmanager
def defer_interrupts() -> Iterator[None]:
    """Finish a step that must not be left half done, and only then react to signals."""
    received: list[int] = []
    numbers = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    handlers = [signal.signal(number, lambda caught, _: received.append(caught)) for number in numbers]
    try:
        yield
    finally:
        for number, handler in zip(numbers, handlers, strict=True):
            signal.signal(number, handler)
    for caught in received[:1]:
        signal.raise_signal(caught)


@contextlib.contextmanager
def explain_interrupt() -> Iterator[None]:
    """Say what an interrupted wait has left."""
    try:
        yield
    except KeyboardInterrupt:
        print("Interrupted. The agent is set up and goes on joining; run the command again to wait.", file=sys.stderr)
        raise
