"""One service in the activator, with real sockets and commands. The commands only make a file appear and go."""

import asyncio
import contextlib

import pytest

from agent.config.definitions.on_demand import OnDemand
from agent.on_demand import service as module
from agent.on_demand.messages import Definition, State
from agent.on_demand.program import MAX_LOG, trim_logs
from agent.on_demand.service import OnDemandService
from model.scoped_ids import ScopedID
from model.structs.catalog import CheckType
from tests.support.process import free_ports
from tests.support.waiting import until_async


class Stage:
    """An activator's service whose program is an echo server, which listens while the file `up` exists."""

    def __init__(self, folder):
        self.folder, self.up = folder, folder / "up"
        self.address = "127.0.0.1", free_ports(1)[0]
        self.statuses, self.has_agent, self.greeting = [], True, b""
        self.acknowledge = lambda future: future.set_result(self.has_agent)
        self.server = self.service = None
        self.writers = []

    async def run_program(self):
        async def echo(reader, writer):
            with contextlib.suppress(OSError), contextlib.closing(writer):
                writer.write(self.greeting)
                while data := await reader.read(65536):
                    writer.write(data)

        while True:
            await until_async(self.up.exists, 1e6)
            host, port = self.address
            self.server = await (
                asyncio.start_server(echo, host, port) if port else asyncio.start_unix_server(echo, host)
            )
            try:
                await until_async(lambda: not self.up.exists(), 1e6)
            finally:
                self.server.close()
                self.server = None

    def publish(self, status):
        self.statuses.append(status)
        future = asyncio.get_running_loop().create_future()
        self.acknowledge(future)
        return future

    async def define(self, start=None, stop=None, idle_after=1000.0, wake_timeout=90.0, **fields):
        start, stop = start or ("touch", str(self.up)), stop or ("rm", "-f", str(self.up))
        settings = OnDemand(start, stop, idle_after, wake_timeout)
        definition = Definition(ScopedID("report", ""), settings, (self.address,), **fields)
        self.service = self.service or OnDemandService(definition, self.folder, self.publish)
        await self.service.update(definition)

    async def send(self, data=b"ave"):
        reader, writer = await asyncio.open_connection("127.0.0.1", self.service.status().ports[0][1])
        self.writers.append(writer)
        writer.write(data)
        return reader, writer

    async def call(self):
        """Return the echo, or b"" if the connection is closed."""
        reader, writer = await self.send()
        with contextlib.suppress(ConnectionResetError), contextlib.closing(writer):
            return await reader.read(3)
        return b""

    def count(self, state):
        return sum(status.state is state for status in self.statuses)

    async def reaches(self, state):
        await until_async(lambda: self.service.state is state)


@pytest.fixture
async def stage(tmp_path_factory):
    stage = Stage(tmp_path_factory.mktemp("s"))
    program = asyncio.create_task(stage.run_program())
    yield stage
    for writer in stage.writers:
        writer.close()
    await stage.service.close()
    program.cancel()
    await asyncio.wait([program])
    await until_async(lambda: not stage.service._open)


@pytest.mark.parametrize("has_socket_path", [False, True])
async def test_concurrent_calls_share_one_start(stage, has_socket_path):
    if has_socket_path:
        stage.address = str(stage.folder / "s"), 0
    await stage.define()
    assert await asyncio.gather(*(stage.call() for _ in range(200))) == [b"ave"] * 200
    assert stage.count(State.STARTING) == 1 and stage.statuses[-1].wake_time > 0


async def test_a_running_program_is_adopted_and_stopped_when_idle(stage):
    stage.up.touch()
    await until_async(lambda: stage.server)
    await stage.define(idle_after=0.01)
    await stage.reaches(State.ASLEEP)
    assert not stage.up.exists() and not stage.count(State.STARTING)


async def test_a_connection_that_ends_without_data_wakes_nothing(stage):
    await stage.define()
    reader, writer = await stage.send(b"")
    writer.write_eof()
    assert await reader.read() == b""
    assert not stage.count(State.STARTING)


async def test_a_silent_caller_wakes_a_server_that_speaks_first(stage):
    stage.greeting = b"220"
    await stage.define()
    reader, _ = await stage.send(b"")
    assert await reader.read(3) == b"220"


async def test_an_open_connection_keeps_it_awake(stage):
    await stage.define(idle_after=0.01)
    reader, writer = await stage.send()
    await reader.read(3)
    await asyncio.sleep(0.1)
    assert not stage.count(State.STOPPING)
    writer.close()
    await stage.reaches(State.ASLEEP)


async def test_it_does_not_fall_asleep_without_an_agent(stage):
    stage.has_agent = False
    await stage.define(idle_after=0.01)
    assert await stage.call() == b"ave"
    await until_async(lambda: stage.count(State.STOPPING) and stage.service.state is State.AWAKE)
    assert stage.up.exists()
    stage.has_agent = True
    await stage.reaches(State.ASLEEP)


async def test_a_call_cancels_falling_asleep(stage):
    pending = []
    stage.acknowledge = pending.append
    await stage.define(idle_after=0.01)
    await stage.call()
    await stage.reaches(State.STOPPING)
    reader, _ = await stage.send()
    await until_async(lambda: stage.service.is_busy and stage.service._held)
    pending[-1].set_result(True)
    assert await reader.read(3) == b"ave"
    assert stage.count(State.STARTING) == 1


async def test_a_call_during_the_stop_starts_it_again(stage):
    gate = stage.folder / "gate"
    await stage.define(stop=("sh", "-c", f"rm {stage.up}; until rm {gate}; do sleep 0.01; done"), idle_after=0.01)
    await stage.call()
    await until_async(lambda: stage.server is None)
    reader, _ = await stage.send()
    await until_async(lambda: stage.service._held)
    gate.touch()
    assert await reader.read(3) == b"ave"
    assert stage.count(State.STARTING) == 2


async def test_a_program_that_has_ended_is_started_again(stage):
    await stage.define()
    await stage.call()
    stage.up.unlink()
    await until_async(lambda: stage.server is None)
    assert await stage.call() == b"ave"


async def test_a_failing_program_counts_as_asleep_only_if_its_port_is_closed(stage):
    await stage.define()
    await stage.call()
    await stage.define(is_failing=True)
    assert await stage.call() == b"ave" and stage.count(State.STARTING) == 1
    stage.up.unlink()
    await until_async(lambda: stage.server is None)
    await stage.define(is_failing=True)
    await stage.reaches(State.ASLEEP)


async def test_a_program_that_was_started_by_hand_is_not_started_again(stage):
    await stage.define(start=("false",))
    stage.up.touch()
    await until_async(lambda: stage.server)
    assert await stage.call() == b"ave"
    assert not list(stage.folder.glob("*-start.log"))


async def test_calls_wait_for_the_checks(stage):
    ready, asked = stage.folder / "ready", stage.folder / "asked"
    await stage.define(checks=(CheckType(script_args=["sh", "-c", f"touch {asked}; test -e {ready} || exit 2"]),))
    reader, _ = await stage.send()
    await until_async(asked.exists)
    assert stage.service.state is State.STARTING
    ready.touch()
    assert await reader.read(3) == b"ave"


async def test_held_connections_are_limited(stage, monkeypatch):
    monkeypatch.setattr(module, "MAX_HELD", 3)
    await stage.define(start=("true",))
    held = [await stage.send() for _ in range(3)]
    await until_async(lambda: stage.service._waiting == 3)
    assert await stage.call() == b""
    assert stage.statuses[-1].problem == "connections are refused, as 3 are waiting for it"
    stage.up.touch()
    assert [await reader.read(3) for reader, _ in held] == [b"ave"] * 3


@pytest.mark.parametrize(
    ("start", "timeout", "reason"),
    [
        (("sh", "-c", "echo no licence; exit 3"), 90, "the start command ended with exit code 3 (output: no licence)"),
        (("/missing",), 90, "cannot run the start command: /missing: no such file or directory"),
        (("sleep", "1000"), 0.1, "not ready after 0.1s: nothing listens at 127.0.0.1:"),
    ],
)
async def test_after_a_failed_start_calls_are_refused(stage, monkeypatch, start, timeout, reason):
    monkeypatch.setattr(module, "FIRST_BACKOFF", 200.0)
    await stage.define(start=start, wake_timeout=timeout)
    assert [await stage.call(), await stage.call()] == [b"", b""]
    assert stage.count(State.STARTING) == 1
    assert stage.statuses[-1].state is State.FAILED and reason in stage.statuses[-1].problem
    await until_async(lambda: list(stage.folder.glob("*-stop.log")))


async def test_the_back_off_grows(stage, monkeypatch):
    monkeypatch.setattr(module, "FIRST_BACKOFF", 0.01)
    await stage.define(start=("false",))
    for _ in range(3):
        await stage.reaches(State.ASLEEP)
        await stage.call()
    pauses = [status.problem.rpartition(" ")[2] for status in stage.statuses if status.state is State.FAILED]
    assert pauses == ["0.01s", "0.02s", "0.04s"]


async def test_a_program_that_cannot_be_stopped_stays_awake(stage):
    await stage.define(stop=("false",), idle_after=0.01)
    await stage.call()
    await until_async(lambda: any("It stays awake: the stop command ended" in item.problem for item in stage.statuses))
    assert await stage.call() == b"ave" and stage.count(State.STARTING) == 1


async def test_the_ports_survive_a_new_definition_and_close_with_the_service(stage):
    await stage.define()
    ports = stage.service.status().ports
    await stage.define(idle_after=5)
    assert stage.service.status().ports == ports
    listener = next(iter(stage.service._listeners.values()))
    await stage.service.close()
    assert listener.fileno() == -1


async def test_the_output_of_a_running_program_is_trimmed(stage):
    gate = stage.folder / "gate"
    script = f"seq 400000; touch {stage.up}; until test -e {gate}; do sleep 0.01; done; echo later"
    await stage.define(start=("sh", "-c", script))
    await stage.call()
    trim_logs(stage.folder)
    gate.touch()
    (log,) = stage.folder.glob("*-start.log")
    await until_async(lambda: log.read_bytes().endswith(b"later\n"))
    assert log.stat().st_size < MAX_LOG and log.read_bytes().endswith(b"400000\nlater\n")
    await stage.service.program.stop()


async def test_a_program_that_is_started_by_hand_is_noticed_and_stopped_when_idle(stage, monkeypatch):
    monkeypatch.setattr(module, "PORT_INTERVAL", 0.01)
    await stage.define(start=("false",), idle_after=0.01)
    stage.up.touch()
    await until_async(lambda: stage.count(State.ASLEEP) == 2)
    assert stage.count(State.AWAKE) == 1 and not stage.up.exists()
