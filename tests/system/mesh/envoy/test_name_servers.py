"""Envoy answers DNS requests for virtual names itself, and passes others on to the recursors."""

import socket
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from dnslib import QTYPE, RCODE, RR, A, DNSRecord

from mesh.snapshot.name_servers import EGRESS_PORT, VIRTUAL_PORT
from mesh.snapshot.parts import Endpoint
from model.feature_gates import LOCALIZED_DNS
from tests.mesh.envoy.apps import HOST, TcpApp, envoy_binary
from tests.mesh.envoy.stand import Stand
from tests.support.netns import ports_of_its_own
from tests.support.process import free_ports

pytestmark = [pytest.mark.skipif(envoy_binary() is None, reason="needs the extra `envoy`")]
SCOPE = "virtual.default.ns.default.ap.dc1.dc.consul"


@pytest.fixture
def stand(tmp_path: Path) -> Iterator[Stand]:
    with ports_of_its_own():  # These DNS servers have fixed ports.
        made = Stand(tmp_path)
        try:
            yield made
        finally:
            made.stop()


class Recursor:
    """A DNS server that gives every name one address."""

    def __init__(self) -> None:
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.bind((HOST, 0))
        self.port: int = self._socket.getsockname()[1]
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self) -> None:
        while True:
            packet, caller = self._socket.recvfrom(4096)
            question = DNSRecord.parse(packet)
            reply = question.reply()
            if question.q.qtype == QTYPE.A:
                reply.add_answer(RR(question.q.qname, QTYPE.A, rdata=A("192.0.2.7"), ttl=9))
            self._socket.sendto(reply.pack(), caller)


def look_up(name: str, port: int) -> tuple[str, list[str]]:
    """Return the status of an answer, and its addresses."""
    try:
        answer = DNSRecord.parse(DNSRecord.question(name).send(HOST, port, timeout=2))
    except OSError as error:
        return type(error).__name__, []
    return RCODE[answer.header.rcode], [str(record.rdata) for record in answer.rr]


@pytest.mark.usefixtures("both_forms")
async def test_virtual_names_are_answered_and_others_forwarded(stand: Stand) -> None:
    stand.recursors = (Endpoint(HOST, Recursor().port),)
    await stand.server.call("Operator.FeatureGateSet", name=LOCALIZED_DNS, enabled=True)
    await stand.add("Web", TcpApp("web"))
    (outbound,) = free_ports(1)
    await stand.add("client", Mode="transparent", TransparentProxy={"OutboundListenerPort": outbound})
    address = stand.server.store.virtual_ips.address("Web", None, "")
    assert address.startswith("240.")
    expected = ("NOERROR", [address])
    assert await stand.until(lambda: look_up(f"web.{SCOPE}", VIRTUAL_PORT), lambda found: found == expected)
    assert look_up(f"Web.{SCOPE}", VIRTUAL_PORT) == expected
    assert look_up(f"db.{SCOPE}", VIRTUAL_PORT) == ("NXDOMAIN", [])
    assert await stand.until(
        lambda: look_up("example.com", EGRESS_PORT), lambda found: found == ("NOERROR", ["192.0.2.7"])
    )
    assert "consul_virtual_dns" in stand.stats("client-sidecar-proxy", "dns_filter")
    assert not stand.plane.refused
