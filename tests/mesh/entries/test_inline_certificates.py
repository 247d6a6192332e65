"""The RSA key of an inline certificate, which each compilation of documents validates several times."""

import datetime
import textwrap
from collections.abc import Callable
from typing import Any

import msgspec
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from mesh.entries.api_gateways import normalize_certificate
from model.errors import RpcError
from model.structs.api_gateway import InlineCertificateConfigEntry


@pytest.fixture(scope="module")
def key() -> rsa.RSAPrivateKey:
    return rsa.generate_private_key(65537, 2048)


def compose_entry(key: rsa.RSAPrivateKey, damaged: str = "") -> InlineCertificateConfigEntry:
    """An entry with a certificate for the key; `damaged` names a number of the key that is changed."""
    name, day = x509.Name.from_rfc4514_string("CN=example.com"), datetime.datetime(2026, 1, 1, tzinfo=datetime.UTC)
    certificate = x509.CertificateBuilder(name, name, key.public_key(), 1, day, day).sign(key, hashes.SHA256())
    numbers = key.private_numbers()
    fields = {item: getattr(numbers, item) + 2 * (item == damaged) for item in ("p", "q", "d", "dmp1", "dmq1", "iqmp")}
    changed = rsa.RSAPrivateNumbers(**fields, public_numbers=numbers.public_numbers)
    pem = changed.private_key(unsafe_skip_rsa_key_validation=True).private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return InlineCertificateConfigEntry(
        name="web", certificate=certificate.public_bytes(serialization.Encoding.PEM).decode(), private_key=pem.decode()
    )


def test_a_sound_key_is_accepted_without_the_slow_test_of_its_primes(
    key: rsa.RSAPrivateKey, monkeypatch: pytest.MonkeyPatch
) -> None:
    load, skips = serialization.load_pem_private_key, []

    def record(*arguments: Any, **options: Any) -> Any:
        skips.append(options.get("unsafe_skip_rsa_key_validation", False))
        return load(*arguments, **options)

    monkeypatch.setattr(serialization, "load_pem_private_key", record)
    entry = compose_entry(key)
    assert normalize_certificate(entry).private_key == entry.private_key
    assert skips == [True]


@pytest.mark.parametrize("number", ["d", "dmp1", "dmq1", "iqmp"])
def test_a_damaged_key_is_refused(key: rsa.RSAPrivateKey, number: str) -> None:
    with pytest.raises(RpcError, match="failed to parse private key PEM"):
        normalize_certificate(compose_entry(key, number))


@pytest.mark.parametrize("field", ["certificate", "private_key"])
@pytest.mark.parametrize("change", [lambda pem: textwrap.indent(pem, "  "), lambda pem: pem.replace("\n", " ")])
def test_markers_need_lines_of_their_own(key: rsa.RSAPrivateKey, field: str, change: Callable[[str], str]) -> None:
    entry = compose_entry(key)
    with pytest.raises(RpcError, match=f"failed to parse {field.replace('_', ' ')} PEM"):
        normalize_certificate(msgspec.structs.replace(entry, **{field: change(getattr(entry, field))}))


def test_other_text_and_blocks_are_skipped(key: rsa.RSAPrivateKey) -> None:
    entry = compose_entry(key)
    both = f"Bag Attributes\n{entry.private_key}{entry.certificate}".replace("\n", "\r\n")
    assert normalize_certificate(msgspec.structs.replace(entry, certificate=both, private_key=both)).certificate == both
