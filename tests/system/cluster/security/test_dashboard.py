"""Each panel of the dashboard shows the true figures of a cluster of `cluster init`, with the printed jobs."""

import json
import math
import re
import shlex
import shutil
import sys
import time
from pathlib import Path

import pytest
from cryptography import x509

from agent.telemetry.alerts import ALERTS
from agent.telemetry.dashboard import ROWS
from tests.support.netns import Network
from tests.support.prometheus import Prometheus
from tests.support.tools import need_program
from tests.support.waiting import until
from tests.system.cluster.security.machines import Machine

PANELS = {panel.title: panel for panels in ROWS.values() for panel in panels}
APPLICATION = """
import sys, time
from http.server import *
class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        time.sleep(0.3 if self.path == "/slow" else 0)
        self.send_response(500 if self.path in ("/broken", "/retried") else 200)
        self.end_headers()
ThreadingHTTPServer(("127.0.0.1", 8000), Handler).serve_forever()
"""
DATABASE = """
import socketserver
class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        self.wfile.write(3 * self.rfile.read(1000))
socketserver.ThreadingTCPServer(("127.0.0.1", 8001), Handler).serve_forever()
"""
QUERY = """
import socket
with socket.create_connection(("127.0.0.1", 9192), 5) as connection:
    connection.sendall(bytes(1000))
    assert len(connection.makefile("rb").read(3000)) == 3000
"""
RETRY = {"Match": {"HTTP": {"PathExact": "/retried"}}, "Destination": {"NumRetries": 2, "RetryOnStatusCodes": [500]}}
PERMISSIONS = [{"Action": "deny", "HTTP": {"PathExact": "/admin"}}, {"Action": "allow", "HTTP": {"PathPrefix": "/"}}]
ENTRIES = [
    {"Kind": "proxy-defaults", "Name": "global", "Config": {"envoy_prometheus_bind_addr": "0.0.0.0:9102"}},
    {"Kind": "service-defaults", "Name": "api", "Protocol": "http"},
    {"Kind": "service-router", "Name": "api", "Routes": [RETRY]},
    {"Kind": "service-intentions", "Name": "api", "Sources": [{"Name": "web", "Permissions": PERMISSIONS}]},
    {"Kind": "service-intentions", "Name": "db", "Sources": [{"Name": "web", "Action": "allow"}]},
]


def python(program):
    return f"{sys.executable} -c {shlex.quote(program)}"


class Dashboard:
    """Reads panels. In place of a rate, it takes what a counter has gained since `begin`, which is exact."""

    def __init__(self, prometheus):
        self.prometheus, self.start, self.compared = prometheus, 0.0, set()

    def begin(self):
        time.sleep(12)  # Envoys report every five seconds.
        self.start = time.time()

    def evaluate(self, query):
        def subtract(match):
            return f"({match[1]} - ({match[1]} @ {self.start:.3f} or 0 * {match[1]}))"

        exact = re.sub(r"rate\((\w+(?:\{[^}]*\})?)\[[^]]+\]\)", subtract, query.replace("$service", ".*"))
        return self.prometheus.get("query", query=exact)["result"]

    def read(self, title):
        """Return the lines of a panel by their legends."""
        lines = {}
        for query, legend in PANELS[title].queries:
            for row in self.evaluate(query):
                name = re.sub(r"\{\{(\w+)\}\}", lambda match, row=row: row["metric"].get(match[1], ""), legend)
                assert name not in lines, f"{title} has two lines {name!r}"
                lines[name] = float(row["value"][1])
        return {name: value for name, value in lines.items() if not math.isnan(value)}

    def expect(self, title, expected, only=False):
        """Wait until a panel has these lines; unless it is about `only` these, it has no other above 0."""

        def is_right():
            lines = {
                name: value for name, value in self.read(title).items() if name in expected or (value and not only)
            }
            assert lines == expected, title
            return True

        until(is_right, 60)
        self.compared.add(title)


def read_memory(machine):
    """Return the resident bytes of an agent's main process, which is the oldest."""
    pid = min(pid for pid in machine.list_processes() if b"\0agent\0" in Path(f"/proc/{pid}/cmdline").read_bytes())
    return int(re.search(r"VmRSS:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) << 10


@pytest.mark.timeout(900)
def test_each_panel_shows_the_true_figures(tmp_path):
    need_program("curl"), need_program(str(Path(sys.executable).with_name("envoy")))
    with Network() as network:
        *machines, watcher = (Machine(network, name, tmp_path) for name in ("s1", "s2", "s3", "c1", "watcher"))
        s1, s2, s3, c1 = machines
        s1.type("lictor cluster init")
        for machine, flag in ((s2, "-server"), (s3, "-server"), (c1, "")):
            machine.type(f"lictor cluster join {flag} {s1.type(f'lictor cluster invite {flag} 2>/dev/null')}")
        for entry in ENTRIES:
            s1.type(f"echo '{json.dumps(entry)}' | lictor config write -")
        s1.type("lictor cluster allow c1 api && lictor cluster allow c1 db && lictor kv put a 1 && lictor kv put b 2")
        for name, port, program in (("api", 8000, APPLICATION), ("db", 8001, DATABASE)):
            c1.type(f"{python(program)} >/dev/null 2>&1 &")
            c1.type(f"lictor services register -name={name} -port={port} -sidecar")
            c1.type(f"nohup lictor connect envoy -sidecar-for {name} >{name}.log 2>&1 &")
            c1.until("curl -s 127.0.0.1:9102/metrics | head -c 20", "envoy")
        c1.until("cat db.log", "another process listens at 0.0.0.0:9102, which envoy_prometheus_bind_addr names")
        assert "another process" not in c1.type("cat api.log")
        s1.type("lictor services register -name=web -upstream=api:9191 -upstream=db:9192")
        s1.type("nohup lictor connect envoy -sidecar-for web >web.log 2>&1 &")
        s1.type("lictor services register -name=idle -port=1 -sidecar")
        s1.until("curl -si -m 2 127.0.0.1:9191", "200 OK", 120)
        s1.until(f"{python(QUERY)} && echo answered", "answered")
        job = s1.type("lictor dashboard -prometheus")
        with Prometheus(tmp_path / "prometheus", job, inside=watcher.host.inside) as prometheus:
            dashboard = Dashboard(prometheus)
            up = {f"{name}-sidecar-proxy": 1 for name in ("api", "db", "web")}
            prometheus.until(lambda: prometheus.query("lictor_envoy_up", "proxy") == up)
            compare_calls(dashboard, s1)
            compare_envoys(dashboard, s1, c1)
            compare_servers(dashboard, machines)
            assert dashboard.compared == PANELS.keys()


def compare_calls(dashboard, caller):
    dashboard.begin()
    for path, count in (("", 20), ("slow", 10), ("broken", 4), ("admin", 6)):
        caller.type(f"curl -s '127.0.0.1:9191/{path}#[1-{count}]'")
    for _ in range(3):
        caller.type(python(QUERY))
    dashboard.expect("Requests", {"api": 40})
    dashboard.expect("Calls between services", {"web → api": 40})
    dashboard.expect("Failed calls", {"api": 0.1})
    dashboard.expect("Denied calls", {"api": 6})
    dashboard.expect("New TCP connections", {"db": 3})
    dashboard.expect("TCP traffic", {"to db": 3000, "from db": 9000})
    slow = pytest.approx(0.65, abs=0.4)  # A quarter of the requests take at least 0.3 seconds.
    dashboard.expect("Latency", {"api p50": pytest.approx(0.12, abs=0.12), "api p95": slow, "api p99": slow})
    (failing,) = (alert.query for alert in ALERTS if alert.name == "LictorServiceFailing")
    assert [(row["metric"]["destination"], float(row["value"][1])) for row in dashboard.evaluate(failing)] == [
        ("api", 0.1)
    ]
    dashboard.expect("Proxies that do not report", {"idle": 1})


def compare_envoys(dashboard, caller, called):
    services = "api", "db", "web"
    dashboard.expect("Proxies", dict.fromkeys(services, 1))
    dashboard.expect("Connected to an agent", dict.fromkeys(services, 1))
    dashboard.expect("Days until certificates expire", dict.fromkeys(services, 2))  # They are valid for three.
    memory = int(caller.type("curl -s 127.0.0.1:19000/memory | grep -o 'total_physical_bytes\": \"[0-9]*'")[24:])
    dashboard.expect("Memory", {"web": pytest.approx(memory, rel=0.3)}, only=True)
    dashboard.expect("Ejected instances", {})
    caller.type("curl -s 127.0.0.1:9191/retried")
    dashboard.expect("Retries and overflows", {"api retries": 2})
    holder = "import socket, time; held = [socket.create_connection(('127.0.0.1', 9192)) for _ in 'ab']; time.sleep(90)"
    caller.type(f"{python(holder)} >/dev/null 2>&1 &")
    dashboard.expect("Connections", {"web → db": 2}, only=True)
    dashboard.expect("Refused configuration", {})
    script = {"Name": "builtin/lua", "Arguments": {"ProxyType": "connect-proxy", "Listener": "inbound", "Script": "("}}
    caller.type(f"echo '{json.dumps({**ENTRIES[1], 'EnvoyExtensions': [script]})}' | lictor config write -")
    expected = {"api listeners", "proxies that reject now dc1"}
    until(lambda: {name for name, value in dashboard.read("Refused configuration").items() if value} == expected, 60)


def compare_servers(dashboard, machines):
    s1 = machines[0]
    dashboard.expect("Leaders", {"dc1": 1})
    dashboard.expect("Failure tolerance", {"servers that may fail dc1": 1})
    dashboard.expect("Members", {"servers dc1": 3, "clients dc1": 1})
    services = json.loads(s1.get("/v1/catalog/services"))
    instances = sum(len(json.loads(s1.get(f"/v1/catalog/service/{name}"))) for name in services)
    state = {"nodes": 4, "services": len(services), "instances": instances, "keys": 2}
    dashboard.expect("State", {f"{name} dc1": count for name, count in state.items()})
    memory = {machine.name: pytest.approx(read_memory(machine), rel=0.15) for machine in machines}
    dashboard.expect("Memory of agents", memory)
    free = pytest.approx(shutil.disk_usage(s1.home).free, rel=0.1)
    dashboard.expect("Free disk", {machine.name: free for machine in machines})
    root = x509.load_pem_x509_certificate(json.loads(s1.get("/v1/connect/ca/roots"))["Roots"][0]["RootCert"].encode())
    remaining = pytest.approx(root.not_valid_after_utc.timestamp() - time.time(), abs=4000)
    dashboard.expect("Time until the mesh's root expires", {"root": remaining})

    dashboard.begin()
    blocking, api = (
        dashboard.read("Blocking queries")["s1"],
        f"curl -s -H 'X-Consul-Token: {s1.token}' 127.0.0.1:8500",
    )
    s1.type(f"{api}/v1/kv/c -XPUT && {api}'/v1/kv/d[1-199]' -XPUT")
    dashboard.expect("Writes", {"writes": pytest.approx(210, abs=10)})
    (leader,) = dashboard.prometheus.query("consul_server_isLeader == 1")
    dashboard.expect("Time to commit a write", {leader: pytest.approx(250.05, abs=250)})
    s1.type(f"{api}'/v1/session/list?index=1&wait=2s'")
    dashboard.expect("HTTP requests", {"GET v1_session_list": pytest.approx(2500, abs=500)}, only=True)
    for key in json.loads(s1.get("/v1/kv/d?recurse"))[:5]:
        s1.type(f"{api}'/v1/kv/{key['Key']}?stale&index={key['ModifyIndex']}&wait=80s' >/dev/null 2>&1 &")
    dashboard.expect("Blocking queries", {"s1": blocking + 5}, only=True)
