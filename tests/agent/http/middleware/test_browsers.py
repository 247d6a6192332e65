"""Which requests of browsers are refused, and that programs are left alone."""

import pytest

from agent.http.middleware.browsers import CrossSiteGuard, host_of, names_of_host, search_domains

CHROMIUM = {"Accept-Language": "en", "Accept": "*/*", "User-Agent": "Mozilla/5.0"}
SITES = CrossSiteGuard(["consul.", "corp.example"], ["node1.example", ".apps.example"])


def refused(method: str = "GET", **headers: str) -> bool:
    return bool(SITES.refusal(method, {name.replace("_", "-"): value for name, value in headers.items()}))


@pytest.mark.parametrize(
    "host",
    [
        *("127.0.0.1:8500", "[::1]:8500", "localhost:8500", "consul-server-1:8500", "consul.service.consul:8500"),
        *("web.corp.example", "node1.example:8500", "ui.apps.example", "NODE1.example.", "10.0.0.1"),
    ],
)
def test_browsers_may_use_the_agents_own_host_names(host: str) -> None:
    assert not refused(Host=host, **CHROMIUM)


@pytest.mark.parametrize(
    "host", ["evil.test", "node1.example.evil.test:8500", "apps.example.evil.test", "127.1.x.test"]
)
def test_other_host_names_are_rejected_only_for_browsers(host: str) -> None:
    assert refused(Host=host, **CHROMIUM) and refused("PUT", Host=host, **CHROMIUM)
    assert not refused(Host=host, User_Agent="curl/8", Accept="*/*")
    assert not refused(Host=host, Accept_Language="*", Sec_Fetch_Mode="cors", User_Agent="node")


def test_cross_origin_requests_are_detected_by_sec_fetch_headers() -> None:
    there = {"Host": "127.0.0.1:8500", **CHROMIUM}
    for site in ("cross-site", "same-site"):
        assert refused(Sec_Fetch_Site=site, Sec_Fetch_Mode="cors", **there)
        assert refused("POST", Sec_Fetch_Site=site, Sec_Fetch_Mode="navigate", **there)
        assert not refused(Sec_Fetch_Site=site, Sec_Fetch_Mode="navigate", **there)
    assert not refused("PUT", Sec_Fetch_Site="same-origin", Sec_Fetch_Mode="cors", Origin="https://x", **there)


def test_origin_is_used_without_sec_fetch_headers() -> None:
    there = {"Host": "10.0.0.1:8500", **CHROMIUM}
    assert refused("POST", Origin="http://evil.test", **there) and refused("POST", Origin="null", **there)
    assert not refused("POST", Origin="http://10.0.0.1:8500", **there)
    assert not refused("POST", Origin="http://proxy.test", X_Requested_With="lictor", **there)


def test_the_operator_may_allow_other_origins() -> None:
    headers = {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Mode": "cors", "Origin": "https://a.test"}
    assert not CrossSiteGuard([], allowed_origins="*").refusal("GET", headers)
    assert not CrossSiteGuard([], allowed_origins="https://a.test").refusal("GET", headers)
    assert CrossSiteGuard([], allowed_origins="https://b.test").refusal("GET", headers)


def test_the_host_name_is_accepted_only_in_its_own_network_domains() -> None:
    names = names_of_host("node7.local", ["corp.example"])
    assert names == ["node7.local", "node7.corp.example"]
    sites = CrossSiteGuard(["consul"], names)
    assert not sites.refusal("GET", {"Host": "node7.corp.example:8500", "Accept-Language": "en"})
    assert sites.refusal("GET", {"Host": "homepage.corp.example:8500", "Accept-Language": "en"})


def test_names_are_read_from_headers_and_files() -> None:
    assert (host_of("Web.Corp:80"), host_of("[::1]:80"), host_of("a]["), host_of("")) == ("web.corp", "::1", "a][", "")
    assert search_domains("nameserver 1.1.1.1\ndomain a.b\nsearch corp.example. lan x.y\n") == ["corp.example", "x.y"]
