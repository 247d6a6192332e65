"""Traces through a gateway and three services are whole, at any rate and with each provider."""

import threading
from collections import defaultdict
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from tests.support.mesh import Mesh, ask
from tests.support.process import dev_agent, free_ports
from tests.support.spans import Collector
from tests.support.waiting import until

SERVICES = "shop", "cart", "stock"
SPANS = sorted([("edge", "shop"), *((name, name) for name in SERVICES), ("shop", "cart"), ("cart", "stock")])
"""The service that reports each span of a trace, and the span's name."""


class Program(ThreadingHTTPServer):
    """Calls the next service with the `passed` headers, if it has one."""

    daemon_threads = True
    passed = ()

    def __init__(self, upstream):
        super().__init__(("127.0.0.1", 0), Handler)
        self.upstream = upstream
        threading.Thread(target=self.serve_forever, daemon=True).start()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        headers = {name: value for name in Program.passed if (value := self.headers[name])}
        self.send_response(ask(self.server.upstream, self.path, **headers)[0] if self.server.upstream else 200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


@pytest.fixture(scope="module")
def world(tmp_path_factory):
    folder, (port, grpc, *upstreams) = tmp_path_factory.mktemp("traces"), free_ports(4)
    with dev_agent(folder, ports={"grpc": grpc}) as agent, Mesh(agent, folder) as mesh:
        agent.json("PUT", "/v1/config", {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}})
        listener = {"Port": port, "Protocol": "http", "Services": [{"Name": "shop", "Hosts": ["*"]}]}
        agent.json("PUT", "/v1/config", {"Kind": "ingress-gateway", "Name": "edge", "Listeners": [listener]})
        for name, called, upstream in zip(SERVICES, (*SERVICES[1:], ""), (*upstreams, 0), strict=True):
            mesh.callback((program := Program(upstream)).shutdown)
            listed = [{"DestinationName": called, "LocalBindPort": upstream}] if called else []
            mesh.service(name, port=program.server_port, proxy={"Upstreams": listed})
        mesh.envoy("edge", "-gateway=ingress", "-service=edge", "-register", f"-address=127.0.0.1:{free_ports(1)[0]}")
        until(lambda: ask(port)[0] == 200)
        yield agent, port


def own(kind):
    return lambda port, percent: ("lictor/tracing", {kind: f"127.0.0.1:{port}", "Percent": percent})


def istios(kind, **more):
    def describe(port, percent):
        provider = {"Type": kind, "Host": "127.0.0.1", "Port": port, **more}
        return "lictor/telemetry", {"Tracing": [{"Provider": provider, "Percent": percent}]}

    return describe


B3 = "x-b3-traceid x-b3-spanid x-b3-parentspanid x-b3-sampled x-b3-flags"


@pytest.mark.parametrize(
    ("describe", "headers", "percent"),
    [
        (own("OpenTelemetry"), "traceparent", 20),
        (own("OpenTelemetry"), "traceparent", 100),
        (own("Zipkin"), "traceparent", 20),
        (istios("zipkin"), B3, 20),
        (istios("zipkin", TraceContext=True), "traceparent", 100),
        (istios("datadog"), "traceparent", 20),
    ],
)
def test_traces_are_whole_and_their_spans_are_named_by_services(world, describe, headers, percent):
    (agent, port), count = world, 200
    Program.passed = headers.split()
    with Collector() as collector:
        name, arguments = describe(collector.server_port, percent)
        extensions = [{"Name": name, "Arguments": arguments}]
        entry = {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}
        agent.json("PUT", "/v1/config", {**entry, "EnvoyExtensions": extensions})

        def list_traces(path):
            traces = defaultdict(list)
            for span in collector.list_spans():
                if span.url.endswith(path):
                    traces[span.trace].append((span.service, span.name))
            return [sorted(spans) for spans in traces.values()]

        # Pooled connections take a moment to reach the new listeners.
        until(lambda: ask(port, "/first") and list_traces("/first").count(SPANS) > 5, logs=lambda: str(list_traces("")))
        foreign_id = {"x_request_id": "not a number"} if percent == 100 else {}
        assert {ask(port, "/counted", **foreign_id)[0] for _ in range(count)} == {200}
        least, most = (count, count) if percent == 100 else (10, 80)

        def are_whole():
            traces = list_traces("/counted")
            return least <= len(traces) <= most and all(spans == SPANS for spans in traces)

        until(are_whole, logs=lambda: str(list_traces("/counted")))
