"""Log streaming: levels, formats, slow readers, and clients that disconnect."""

import http.client
import json
import signal
import threading
from collections.abc import Iterator

import pytest

from tests.support.process import Agent, dev_agent


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    with dev_agent(tmp_path_factory.mktemp("agent"), log_level="WARN") as running:
        yield running


def test_levels_are_checked(agent: Agent) -> None:
    assert agent.request("GET", "/v1/agent/monitor?loglevel=loud") == (400, b"Unknown log level: loud")
    refused = agent.cli("monitor", "-log-level=loud")
    assert refused.returncode == 1 and "Unknown log level: loud" in refused.stderr
    nobody = agent.cli("monitor", "-http-addr=127.0.0.1:1")
    assert nobody.returncode == 1 and "connection refused" in nobody.stderr


def test_monitor_shows_lines_below_the_agents_log_level(agent: Agent) -> None:
    connection = http.client.HTTPConnection("127.0.0.1", agent.ports["http"], timeout=60)
    connection.request("GET", "/v1/agent/monitor?loglevel=info&logjson")
    response = connection.getresponse()
    assert response.status == 200
    assert agent.request("PUT", "/v1/agent/reload")[0] == 200
    seen = json.loads(response.readline())
    assert seen["@level"] == "info"
    connection.close()
    assert "[INFO]" not in agent.log.read_text()


def test_the_command_goes_on_until_it_is_stopped(agent: Agent) -> None:
    with agent.running("monitor", "-log-level=info") as one:
        assert one.stdout is not None
        shown = threading.Event()

        def provoke() -> None:
            while not shown.wait(0.2):  # Until the monitor is connected and receives one.
                agent.request("PUT", "/v1/agent/reload")

        provoking = threading.Thread(target=provoke)
        provoking.start()
        line = one.stdout.readline()
        shown.set()
        provoking.join()
        assert "[INFO]" in line
        one.send_signal(signal.SIGINT)
        assert one.wait(60) == 0
