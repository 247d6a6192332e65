"""Where a pull may send requests and tokens. No sockets are used: the tests give the replies."""

import pytest

from http_client.response import Head
from mesh.wasm.addresses import Peers
from mesh.wasm.errors import PullError
from mesh.wasm.pull import NoResponse, Reply, pull

PUBLIC, PRIVATE = "8.8.8.8", "10.0.0.1"


def reply(status: int, peer: str = PUBLIC, body: bytes = b"", **headers: str) -> Reply:
    return Reply(Head(status, "", [(name.replace("_", "-"), item) for name, item in headers.items()]), [body], peer)


def challenge(realm: str, peer: str = PUBLIC) -> Reply:
    return reply(401, peer, www_authenticate=f'Bearer realm="{realm}",service=a')


@pytest.mark.parametrize("address", ["169.254.169.254", "::ffff:169.254.0.1", "fe80::1", "fd00:ec2::254"])
def test_no_request_goes_to_a_metadata_service(address: str) -> None:
    with pytest.raises(PullError, match="link-local"):
        Peers().check(address)


def test_a_registry_at_the_default_port_needs_tls() -> None:
    steps = pull("oci://a.example/b")
    assert next(steps).request.url == "https://a.example/v2/b/manifests/latest"
    with pytest.raises(NoResponse):
        steps.throw(NoResponse())


@pytest.mark.parametrize("registry", ["a.example:5000", "a.ops.svc.cluster.local", PRIVATE])
def test_a_registry_without_tls_needs_a_private_address_or_a_digest(registry: str) -> None:
    by_tag, by_digest = pull(f"oci://{registry}/b"), pull(f"oci://{registry}/b", "0" * 64)
    next(by_tag), next(by_digest)
    by_digest.throw(NoResponse()).peers.check(PUBLIC)
    get = by_tag.throw(NoResponse())
    assert get.request.url == f"http://{registry}/v2/b/manifests/latest"
    get.peers.check(PRIVATE)
    for address in (PUBLIC, ""):
        with pytest.raises(PullError, match="private address or a digest"):
            get.peers.check(address)
    with pytest.raises(PullError, match="address has changed"):
        by_tag.send(challenge(f"http://{registry}/token", PRIVATE)).peers.check("10.0.0.2")


@pytest.mark.parametrize(
    ("realm", "reason"), [("http://b.example/", "has no TLS"), ("file:///a", "invalid URL"), ("", "credentials")]
)
def test_another_token_service_needs_tls(realm: str, reason: str) -> None:
    steps = pull("oci://a.example/b")
    next(steps)
    with pytest.raises(PullError, match=reason):
        steps.send(challenge(realm))


def test_a_public_registry_gets_no_token_from_a_private_address_or_a_redirect() -> None:
    steps = pull("oci://a.example/b")
    next(steps)
    get = steps.send(challenge("https://b.example/token?c=d"))
    assert get.request.url == "https://b.example/token?c=d&service=a&scope=repository%3Ab%3Apull"
    with pytest.raises(PullError, match="private address"):
        get.peers.check(PRIVATE)
    with pytest.raises(PullError, match="status 302"):
        steps.send(reply(302, location="https://c.example/"))


@pytest.mark.parametrize(
    ("location", "has_token"), [("/c", True), ("https://cdn.a.example/", False), ("https://a.example:444/", False)]
)
def test_only_the_registry_gets_the_token(location: str, has_token: bool) -> None:
    steps = pull("oci://a.example/b")
    next(steps)
    steps.send(challenge("https://b.example/"))
    steps.send(reply(200, body=b'{"access_token": "t"}'))
    assert (("Authorization", "Bearer t") in steps.send(reply(307, location=location)).request.headers) == has_token


@pytest.mark.parametrize("url", ["oci://a.example/b", "https://a.example/b"])
def test_unverified_content_is_not_redirected_out_of_tls(url: str) -> None:
    steps = pull(url)
    next(steps)
    with pytest.raises(PullError, match="HTTPS to HTTP"):
        steps.send(reply(302, location="http://a.example/b"))
