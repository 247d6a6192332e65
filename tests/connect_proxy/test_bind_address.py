"""Where a proxy listens that is registered with a host name."""

import socket

import pytest

from connect_proxy.bind_address import find_own_address

HOSTS = {"private.test": ["192.0.2.1", "127.0.0.5"], "nat.test": ["192.0.2.1"], "myself.test": ["127.0.1.1"]}


@pytest.mark.parametrize(
    ("name", "address"), [("private.test", "127.0.0.5"), ("nat.test", ""), ("myself.test", ""), ("unknown.test", "")]
)
async def test_only_an_address_of_this_host_confines_the_proxy(name, address, monkeypatch, caplog):
    def look_up(host, port, **_):
        if host not in HOSTS:
            raise socket.gaierror(socket.EAI_NONAME, "unknown")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (found, port)) for found in HOSTS[host]]

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    monkeypatch.setattr(socket, "gethostname", lambda: "myself")
    assert await find_own_address(name) == address
    assert ("listens at all" in caplog.text) == (not address)
