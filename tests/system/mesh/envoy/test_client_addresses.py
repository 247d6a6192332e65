"""Gateways behind load balancers learn the addresses of their clients, which cannot forge them."""

import http.client
import json
import socket

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from tests.mesh.envoy.apps import HOST, HttpApp, envoy_binary
from tests.mesh.envoy.stand import Stand
from tests.support.process import free_ports
from tests.support.waiting import until

pytestmark = [pytest.mark.skipif(envoy_binary() is None, reason="needs the extra `envoy`")]
GATEWAYS = "direct", "behind", "ingress"
PROXY_LINE = b"PROXY TCP4 198.51.100.7 192.0.2.1 40000 80\r\n"


def forwarded_for(port: int, path: str = "/", first: bytes = b"") -> str:
    """Return the X-Forwarded-For that the service sees for a request that claims two hops; "" without a response."""
    connection = http.client.HTTPConnection("web.example")
    try:
        connection.sock = socket.create_connection((HOST, port), 20, ("127.0.0.9", 0))
        connection.sock.sendall(first)
        connection.request("GET", path, headers={"X-Forwarded-For": "203.0.113.1,203.0.113.2"})
        return str(json.load(connection.getresponse())["headers"]["x-forwarded-for"])
    except (OSError, http.client.HTTPException, ValueError):
        return ""
    finally:
        connection.close()


async def test_headers_and_logs_have_the_address_of_the_client(stand: Stand) -> None:
    log = stand.folder / "access.txt"
    line = "%REQ(:PATH)% %DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%\n"
    logs = {"Enabled": True, "Type": "file", "Path": str(log), "TextFormat": line, "DisableListenerLogs": True}
    await stand.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"}, AccessLogs=logs)
    direct, behind, ingress, *own = free_ports(6)
    for name, port, settings in (("direct", direct, {}), ("behind", behind, {"ClientAddress": {"TrustedHops": 1}})):
        listeners = [{"Name": "http", "Port": port, "Protocol": "http"}]
        await stand.write(Kind="api-gateway", Name=name, Listeners=listeners, **settings)
        await stand.write(
            Kind="http-route", Name=name, Parents=[{"Name": name}], Rules=[{"Services": [{"Name": "web"}]}]
        )
    listeners = [{"Port": ingress, "Protocol": "http", "Services": [{"Name": "web", "Hosts": ["web.example"]}]}]
    await stand.write(
        Kind="ingress-gateway", Name="ingress", Listeners=listeners, ClientAddress={"ProxyProtocol": True}
    )
    conditions = [
        {"Key": "remote.ip", "Values": ["203.0.113.0/24", "198.51.100.7"]},
        {"Key": "request.path", "Values": ["/no"]},
    ]
    denial = {"Action": "deny", "Rules": [{"Conditions": conditions}]}
    await stand.write(Kind="workload-policy", Name="p", Selector={"Gateways": list(GATEWAYS)}, Authorization=denial)
    await stand.bind()
    await stand.add("web", HttpApp("web"))
    for name, port in zip(GATEWAYS, own, strict=True):
        await stand.start(name, "ingress-gateway" if name == "ingress" else "api-gateway", port, {})

    claimed = "203.0.113.1,203.0.113.2"
    assert await stand.until(lambda: forwarded_for(direct, "/direct"), bool) == f"{claimed},127.0.0.9"
    assert await stand.until(lambda: forwarded_for(behind, "/behind"), bool) == f"{claimed},127.0.0.9"
    assert await stand.until(lambda: forwarded_for(ingress, "/ingress", PROXY_LINE), bool) == f"{claimed},198.51.100.7"
    assert (forwarded_for(ingress), forwarded_for(direct, first=PROXY_LINE)) == ("", "")
    assert forwarded_for(direct, "/no")
    assert (forwarded_for(behind, "/no"), forwarded_for(ingress, "/no", PROXY_LINE)) == ("", "")
    for process in stand.processes.values():  # They write their logs when they end.
        process.terminate()
    expected = {"/direct 127.0.0.9", "/behind 203.0.113.2", "/ingress 198.51.100.7"}
    until(lambda: expected <= set(log.read_text().splitlines()))
