"""Pulls from a registry on loopback."""

import gzip
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from agent.proxies.plugins import module_downloads
from agent.proxies.plugins.module_downloads import ModuleDownloads
from http_client.client import send
from http_client.request import Request
from mesh.identity.agent_ca import CertificateSpec
from mesh.wasm.errors import PullError
from tests.mesh.wasm.modules import teapot_module
from tests.mesh.wasm.registry import ARTIFACT, COMPAT, Answer, Registry, redirect
from tests.support.certificates import Authority

MODULE = teapot_module(padding=600_000)
MANIFEST = "/v2/team/plugin/manifests/1"


@pytest.fixture(autouse=True)
def _without_the_systems_authorities(monkeypatch):
    """Loading them would take most of each test's time."""
    monkeypatch.setenv("SSL_CERT_FILE", "/nowhere")
    monkeypatch.setenv("SSL_CERT_DIR", "/nowhere")


@pytest.fixture
def registry() -> Iterator[Registry]:
    made = Registry()
    yield made
    made.stop()


async def pulled(url: str, checksum: str = "") -> bytes:
    return (await ModuleDownloads().pull(url, checksum, None)).code


async def test_an_image_is_pulled_by_tag_or_digest_and_its_storage_gets_no_token(registry: Registry) -> None:
    checksum = registry.push("1", MODULE)
    assert await pulled(f"{registry.image}:1") == await pulled(f"{registry.image}:1", checksum) == MODULE
    assert await pulled(f"{registry.image}:other@sha256:{checksum}") == MODULE
    assert [authorization for _, authorization in registry.storage.requests] == [""] * 3
    with pytest.raises(PullError, match="differs from the plugin's sha256"):
        await pulled(f"{registry.image}:1", "0" * 64)


async def test_an_artifact_is_pulled_from_an_index_with_either_digest(registry: Registry) -> None:
    layers = [registry.add_layer(MODULE, ARTIFACT), registry.add_layer(b"{}", "application/json")]
    image, other = registry.add_manifest("image", layers=layers), registry.push("other", teapot_module())
    platforms = {"0" * 64: ("unknown", "unknown"), other: ("linux", "arm64"), image: ("linux", "amd64")}
    images = [
        {"digest": f"sha256:{checksum}", "platform": {"os": system, "architecture": architecture}}
        for checksum, (system, architecture) in platforms.items()
    ]
    for checksum in ("", image, registry.add_manifest("1", manifests=images)):
        assert await pulled(f"{registry.image}:1", checksum) == MODULE
    registry.add_manifest("1", manifests=images[:2])
    assert await pulled(f"{registry.image}:1") == teapot_module()


async def test_an_unchanged_layer_is_not_downloaded_again(registry: Registry) -> None:
    registry.push("1", MODULE)
    downloads = ModuleDownloads()
    first = await downloads.pull(f"{registry.image}:1", "", None)
    assert await downloads.pull(f"{registry.image}:1", "", first) is first
    assert len(registry.storage.requests) == 1


async def test_a_certificate_is_verified(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    authority = Authority(tmp_path)
    files = authority.files("registry", CertificateSpec("server", days=1))
    registry = Registry(authority.context(files, server_side=True, verify=False))
    try:
        registry.push("1", MODULE)
        with pytest.raises(PullError, match="certificate"):
            await pulled(f"{registry.image}:1")
        monkeypatch.setenv("SSL_CERT_FILE", authority.ca)
        assert await pulled(f"{registry.image}:1") == MODULE
    finally:
        registry.stop()


async def test_content_must_have_its_digest(registry: Registry) -> None:
    checksum = registry.push("1", MODULE)
    registry.storage.answers = dict.fromkeys(registry.storage.answers, Answer(MODULE))
    registry.answers[f"/v2/team/plugin/manifests/sha256:{checksum}"] = Answer(b"{}")
    for name in (":1", f"@sha256:{checksum}"):
        with pytest.raises(PullError, match="differs from its digest"):
            await pulled(registry.image + name)


@pytest.mark.parametrize(
    ("path", "answer", "reason"),
    [
        (MANIFEST, Answer(b"private", 500), "status 500"),
        (MANIFEST, Answer(b"private"), "no valid manifest"),
        (MANIFEST, Answer(b'{"a":' + b"[" * 100_000), "no valid manifest"),
        (MANIFEST, Answer(bytes(300_000)), "larger than 256 KiB"),
        (MANIFEST, Answer(b'{"manifests": []}'), "lists no image"),
        (MANIFEST, Answer(b'{"layers": [{"digest": "", "mediaType": "private"}]}'), "no Wasm layer"),
        (MANIFEST, Answer(b'{"manifests": [{"digest": "sha256:../private"}]}'), "not SHA-256"),
        (MANIFEST, Answer(headers={"Content-Length": "private"}), "no complete HTTP response"),
        (MANIFEST, redirect(MANIFEST), "more than 5 redirects"),
        (MANIFEST, redirect("private://a"), "invalid URL"),
        ("/token", Answer(b"private", 401), "needs credentials"),
        ("/token", Answer(b'{"token": "private"}'), "needs credentials"),
        ("/token", Answer(b'{"token": "private\\r\\n"}'), "no token"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
async def test_errors_quote_no_response(registry: Registry, path: str, answer: Answer, reason: str) -> None:
    registry.answers[path] = answer
    with pytest.raises(PullError, match=reason) as caught:
        await pulled(f"{registry.image}:1")
    assert "private" not in str(caught.value)


async def test_a_layer_that_is_too_large_is_not_requested(registry: Registry) -> None:
    registry.add_manifest("1", layers=[{**registry.add_layer(MODULE, COMPAT), "size": 1 << 30}])
    with pytest.raises(PullError, match="larger than 64 MiB"):
        await pulled(f"{registry.image}:1")
    assert not registry.storage.requests


async def test_a_url_must_lead_to_a_module(registry: Registry, monkeypatch: pytest.MonkeyPatch) -> None:
    registry.answers |= {"/a": redirect("/b"), "/b": Answer(gzip.compress(MODULE)), "/c": Answer(b"a page")}
    assert await pulled(f"{registry.url}/a") == MODULE
    with pytest.raises(PullError, match="not a WebAssembly module"):
        await pulled(f"{registry.url}/c")
    monkeypatch.setattr(module_downloads, "MAX_BUFFERED", 100)
    with pytest.raises(PullError, match="too many large modules"):
        await pulled(f"{registry.url}/a")


@pytest.mark.parametrize(("limit", "reason"), [("RESPONSE_TIMEOUT", "cannot be reached"), ("PULL_TIMEOUT", "longer")])
async def test_a_silent_server_times_out(limit: str, reason: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module_downloads, limit, 0.05)
    with socket.create_server(("127.0.0.1", 0)) as server, pytest.raises(PullError, match=reason):
        await pulled(f"http://127.0.0.1:{server.getsockname()[1]}/a")


async def test_a_refused_peer_gets_no_request(registry: Registry) -> None:
    def refuse(address: str) -> None:
        raise PullError(address)

    with pytest.raises(PullError, match=r"127\.0\.0\.1"):
        async with send(Request("GET", f"http://localhost:{registry.port}/"), check_peer=refuse):
            pass
    assert not registry.requests
