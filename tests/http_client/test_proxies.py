"""Proxy settings are read from the environment as golang.org/x/net/http/httpproxy reads them."""

import pytest

from http_client.proxies import Proxy, find_proxy

PROXY = Proxy(False, "proxy.test", 3128)


@pytest.mark.parametrize(
    ("exempt", "host", "port", "direct"),
    [
        ("", "10.0.0.5", 80, False),
        ("10.0.0.0/8", "10.1.2.3", 80, True),
        ("10.0.0.0/8", "11.1.2.3", 80, False),
        ("10.0.0.0/8, .svc", "vault.infra.svc", 8200, True),
        ("fd00::/8", "fd00::1", 80, True),
        ("::ffff:10.0.0.0/104", "10.0.0.5", 80, True),
        ("10.0.0.0/8", "::ffff:10.0.0.5", 80, True),
        ("10.0.0.5", "10.0.0.5", 80, True),
        ("10.0.0.5:81", "10.0.0.5", 80, False),
        ("10.0.0.5:80", "10.0.0.5", 80, True),
        ("[fd00::1]:80", "fd00::1", 80, True),
        ("fd00::1", "fd00::1", 80, True),
        ("example.com", "example.com", 80, True),
        ("example.com", "a.example.com", 80, True),
        ("example.com", "anexample.com", 80, False),
        (".example.com", "example.com", 80, False),
        ("*.example.com", "a.example.com", 80, True),
        ("*.example.com", "example.com", 80, False),
        ("Example.com:443", "EXAMPLE.com", 443, True),
        ("example.com:443", "example.com", 80, False),
        ("bücher.test", "xn--bcher-kva.test", 80, True),
        ("a,*", "example.com", 80, True),
        (" , :80, 10.0.0.0/99", "example.com", 80, False),
        ("", "localhost", 80, True),
        ("", "127.1.2.3", 80, True),
        ("", "::1", 80, True),
        ("", "169.254.169.254", 80, True),
        ("", "fd00:ec2::254", 80, True),
        ("", "metadata.google.internal", 80, True),
    ],
)
def test_no_proxy_exempts_matching_hosts(exempt: str, host: str, port: int, direct: bool) -> None:
    environment = {"HTTP_PROXY": "proxy.test:3128", "NO_PROXY": exempt}
    assert find_proxy("http", host, port, environment) == (None if direct else PROXY)


def test_each_scheme_has_a_proxy_of_its_own() -> None:
    environment = {"http_proxy": "http://proxy.test:3128/", "HTTPS_PROXY": "https://me:a%40b@safe.test"}
    assert find_proxy("http", "a.test", 80, environment) == PROXY
    assert find_proxy("https", "a.test", 443, environment) == Proxy(True, "safe.test", 443, "me", "a@b")
    assert find_proxy("https", "a.test", 443, {"HTTP_PROXY": "proxy.test:3128"}) is None
    socks = Proxy(False, "proxy.test", 1080, is_socks=True)
    assert find_proxy("http", "a.test", 80, {"HTTP_PROXY": "socks5://proxy.test"}) == socks


def test_an_invalid_proxy_is_reported_without_its_password() -> None:
    for text in ("http://me:secret@proxy.test:port", "gopher://me:secret@proxy.test", "http://"):
        with pytest.raises(ValueError) as caught:
            find_proxy("http", "a.test", 80, {"HTTP_PROXY": text})
        assert "secret" not in str(caught.value)
