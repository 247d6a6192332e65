"""The TLS contexts of the built-in proxy, and in-memory certificates."""

from __future__ import annotations

import os
import ssl
import time

import pytest

from connect_proxy.identity import client_context, load_from_memory, server_context
from mesh.identity import certificates
from mesh.naming import ServiceIdentity
from mesh.snapshot.parts import Leaf, TlsVersions
from rpc.tls import Tls

TRUST = "11111111-2222-3333-4444-555555555555.consul"


@pytest.mark.parametrize("old", [False, True], ids=["as built", "built for an old system"])
def test_a_context_presents_a_certificate_from_memory(old: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    if old:
        monkeypatch.delattr(os, "memfd_create", raising=False)
    key = certificates.generate_key()
    root = certificates.create_root(key, "a.consul", 1, 0.0, 4e9, "x")
    pem, text = certificates.to_pem(root), certificates.key_pem(key)
    load_from_memory(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), pem, text)
    with pytest.raises(ssl.SSLError):
        load_from_memory(
            ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), pem, certificates.key_pem(certificates.generate_key())
        )


@pytest.mark.parametrize(("kind", "bits"), [("ec", 256), ("ec", 384), ("ec", 521), ("rsa", 2048)])
@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_handshakes_succeed_with_every_key_type(kind: str, bits: int, version: ssl.TLSVersion) -> None:
    """With TLS 1.2, a certificate cannot be used if the caller does not offer its key's curve."""
    assert greets(kind, bits, version, TlsVersions())


def test_proxies_agree_on_the_groups_of_the_mesh() -> None:
    for groups in (("X25519MLKEM768", "X25519"), ("P-384",)):
        assert greets("ec", 256, ssl.TLSVersion.TLSv1_3, TlsVersions(groups=groups))


def greets(kind: str, bits: int, version: ssl.TLSVersion, versions: TlsVersions) -> bool:
    """Whether two proxies complete a handshake with keys of this kind."""
    now = time.time()
    key = certificates.generate_key(kind, bits)
    root = certificates.create_root(key, TRUST, 1, now - 60, 3600, "a")
    own = certificates.generate_key(kind, bits)
    asked, identity = certificates.load_request(
        certificates.create_request(own, ServiceIdentity(TRUST, "default", "dc1", "web"))
    )
    issued = certificates.sign_leaf(asked, identity, root, key, 2, now, 3600)
    leaf, roots = Leaf(issued.pem, certificates.key_pem(own), now + 3600), [certificates.to_pem(root)]
    serving = server_context(leaf, roots, (), versions)
    serving.maximum_version = version
    caller, called = Tls(client_context(leaf, roots, (), versions), False), Tls(serving, True)
    said = b""
    caller.receive(b"")
    for _ in range(4):
        said += called.receive(caller.take_output())
        if called.is_open and not said:
            called.send(b"hello")
        said += caller.receive(called.take_output())
    return said == b"hello"


def test_the_mesh_configuration_sets_the_tls_versions() -> None:
    now = time.time()
    key = certificates.generate_key()
    root = certificates.to_pem(certificates.create_root(key, TRUST, 1, now - 60, 3600, "a"))
    leaf = Leaf(root, certificates.key_pem(key), now + 3600)
    suites = ("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",)
    found = server_context(leaf, [root], (), TlsVersions("TLSv1_2", "TLSv1_2", suites))
    assert (found.minimum_version, found.maximum_version) == (ssl.TLSVersion.TLSv1_2,) * 2
    assert {one["name"] for one in found.get_ciphers() if one["protocol"] == "TLSv1.2"} == {
        "ECDHE-ECDSA-AES128-GCM-SHA256"
    }
    assert client_context(leaf, [root], (), TlsVersions("TLSv1_3")).minimum_version == ssl.TLSVersion.TLSv1_3
