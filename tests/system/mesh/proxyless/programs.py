"""The same small program with each of gRPC's libraries, unchanged.

With the arguments `NAME ADDRESS`, it serves `/test.Echo/Name` and `/test.Echo/Admin`, which respond with its name.
For each line `TARGET METHOD [HEADER VALUE]...` of its input it makes a call, on one channel for each target, and writes
the number of the status, and then the response or the error.
"""

import shutil
import subprocess
import sys
import threading
from collections import Counter
from contextlib import ExitStack, contextmanager
from pathlib import Path

import grpc
import psutil
import pytest

from tests.support.process import free_ports
from tests.support.tools import need_program
from tests.support.waiting import until
from tests.system.clients.fetch import fetch, run
from tests.system.clients.go_build import build

HERE = Path(__file__).parent
LIBRARIES = ("python", "go", "java", "node")
PYTHON = (sys.executable, "-P", str(HERE / "program.py"))
shares_commands = pytest.mark.xdist_group("grpc-libraries")
"""For the tests with the fixture `commands`, so that one worker builds them."""
DENIED, UNAVAILABLE = "PERMISSION_DENIED", "UNAVAILABLE"
_JAVA_OPTIONS = "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Dkeystore.pkcs12.keyPbeIterationCount=1"
"""The last is for programs with many targets, see docs/grpc.md: without it, a renewal outlasts handshake timeouts."""
_CODES = {str(code.value[0]): code.name for code in grpc.StatusCode}


def prepare(library, folder):
    """Fetch a library, and return the command of its program."""
    if library == "python":
        return PYTHON
    if library == "go":
        return (str(build(HERE / "go", ".", folder / "go-program")),)
    folder = shutil.copytree(HERE / library, folder / library)
    if library == "node":
        fetch((need_program("npm"), "ci", "--no-audit", "--no-fund", "--ignore-scripts"), folder)
        return need_program("node", "nodejs"), str(folder / "program.js")
    maven = need_program("mvn"), "-q", "-B", "--strict-checksums", "dependency:build-classpath"
    fetch((*maven, "-Dmdep.outputFile=classpath"), folder)
    classpath = f"{folder}:{(folder / 'classpath').read_text().strip()}"
    compiled = run((need_program("javac"), "-cp", classpath, "Program.java"), folder, {}, 300)
    assert compiled.returncode == 0, compiled.stdout
    return need_program("java"), *_JAVA_OPTIONS, "-cp", classpath, "Program"


class Program:
    """A running program."""

    def __init__(self, command, env, log):
        self.log, self.error, self._lock = log, "", threading.Lock()
        with log.open("ab") as errors:
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": errors}
            self.process = subprocess.Popen(command, env=env, text=True, **pipes)

    def call(self, target, method="Name", **headers):
        """Return who responds, or the name of the status. A target is a local port, or what follows `xds:///`."""
        target = f"127.0.0.1:{target}" if isinstance(target, int) else f"xds:///{target}"
        pairs = (word for name, value in headers.items() for word in (name.replace("_", "-"), value))
        path = method if method.startswith("/") else f"/test.Echo/{method}"
        with self._lock:
            print(target, path, *pairs, file=self.process.stdin, flush=True)
            code, _, text = self.process.stdout.readline().strip().partition(" ")
        if code == "0":
            return text
        self.error = text
        return _CODES[code]

    def count(self, calls, target, method="Name", **headers):
        return Counter(self.call(target, method, **headers) for _ in range(calls))

    def expect(self, result, target, method="Name", **headers):
        """Wait until calls have a result."""
        until(
            lambda: self.count(3, target, method, **headers).keys() == {result},
            what=f"{result} from {target} {method} {headers}",
            logs=lambda: f"{self.log.name}: {self.error}\n{self.log.read_text()[-3000:]}",
            has_failed=lambda: self.process.poll() is not None,
        )

    def expect_message(self, text):
        until(lambda: text in self.log.read_text(), what=text, logs=self.log.read_text)

    @contextmanager
    def paused(self):
        """Suspend the program, which is the child of `connect grpc`."""
        (child,) = psutil.Process(self.process.pid).children()
        child.suspend()
        try:
            yield
        finally:
            child.resume()

    def stop(self):
        if not self.process.stdout.closed:
            self.process.terminate()
            self.process.communicate(timeout=60)


class Programs(ExitStack):
    """Starts programs at an agent, and ends them."""

    def __init__(self, agent):
        super().__init__()
        self.agent, self.ports, self.started = agent, {}, {}

    def native(self, name, command=PYTHON, service="", arguments=(), **fields):
        """Register and run the instance `name` without a proxy."""
        self.ports[name] = port = free_ports(1)[0]
        marks = {"Connect": {"Native": True}, "Meta": {"grpc-native": "true", **fields.pop("Meta", {})}}
        definition = {"ID": name, "Name": service or name, "Address": "127.0.0.1", "Port": port, **marks, **fields}
        self.agent.json("PUT", "/v1/agent/service/register", definition)
        flags = [f"-for={name}", *([f"-namespace={fields['Namespace']}"] if "Namespace" in fields else [])]
        words = *command, name, f"{definition['Address']}:{port}", *arguments
        return self.start(name, *self.agent.command("connect", "grpc", *flags, "--", *words))

    def proxied(self, name, proxy, upstreams, service="", command=PYTHON):
        """Register and run an instance behind the proxy of a command; `upstreams` are local ports by service."""
        port, public, admin = free_ports(3)
        listed = [{"DestinationName": called, "LocalBindPort": number} for called, number in upstreams.items()]
        sidecar = {"Port": public, "Proxy": {"Upstreams": listed}, "Checks": [{"AliasService": name}]}
        definition = {"ID": name, "Name": service or name, "Port": port, "Connect": {"SidecarService": sidecar}}
        self.agent.json("PUT", "/v1/agent/service/register", definition)
        envoy = f"-admin-bind=127.0.0.1:{admin}", "--", "--concurrency", "1", "--disable-hot-restart"
        flags = envoy if proxy == "envoy" else ("-drain=0", "-log-level=error")
        self.start(f"{name}-proxy", *self.agent.command("connect", proxy, f"-sidecar-for={name}", *flags))
        return self.start(name, (*command, name, f"127.0.0.1:{port}"), None)

    def start(self, name, command, env):
        program = self.started[name] = Program(command, env, self.agent.folder / f"{name}.log")
        self.callback(program.stop)
        return program

    def write(self, kind, name, **fields):
        """Write an entry until the end of the block."""
        self.agent.json("PUT", "/v1/config", {"Kind": kind, "Name": name, **fields})
        self.callback(self.agent.request, "DELETE", f"/v1/config/{kind}/{name}")

    def explain(self, source, destination):
        return " ".join(self.agent.cli("explain", source, destination).stdout.split())
