"""TLS contexts accept what Go's TLS accepts, however Python's defaults change."""

import ast
import datetime
import ipaddress
import ssl
import tomllib
from pathlib import Path
from typing import NamedTuple

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.x509.oid import NameOID

from rpc.contexts import (
    add_authorities,
    can_choose_groups,
    choose_groups,
    client_context,
    read_authorities,
    server_context,
    skip_verification,
    trusting_context,
    use_certificate,
)

ROOT = Path(__file__).parents[2]
PACKAGES = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]["root_packages"]


class Signed(NamedTuple):
    """A certificate with its key."""

    certificate: x509.Certificate
    key: rsa.RSAPrivateKey

    @property
    def pem(self) -> str:
        return self.certificate.public_bytes(serialization.Encoding.PEM).decode()


def sign(name: str, by: Signed | None = None, is_authority: bool = True, bits: int = 2048) -> Signed:
    """A certificate with as few extensions as home-made authorities give theirs."""
    key = rsa.generate_private_key(65537, bits)
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    now = datetime.datetime.now(datetime.UTC)
    builder = (
        x509.CertificateBuilder(by.certificate.subject if by else subject, subject, key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - datetime.timedelta(hours=1))
        .not_valid_after(now + datetime.timedelta(hours=1))
    )
    if is_authority:
        builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=False)
    else:
        names = [x509.IPAddress(ipaddress.ip_address("127.0.0.1")), x509.DNSName("localhost")]
        builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    return Signed(builder.sign(by.key if by else key, hashes.SHA256()), key)


def show(context: ssl.SSLContext, folder: Path, shown: Signed) -> None:
    file = folder / "shown.pem"
    private = shown.key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    file.write_text(private.decode() + shown.pem)
    use_certificate(context, str(file))


def shake_hands(client: ssl.SSLContext, server: ssl.SSLContext) -> str:
    """Return the negotiated cipher. Raises ssl.SSLError."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = [
        client.wrap_bio(to_client, to_server, server_hostname="localhost"),
        server.wrap_bio(to_server, to_client, server_side=True),
    ]
    for _ in range(5):
        for end in ends:
            try:
                end.do_handshake()
            except ssl.SSLWantReadError:
                pass
    agreed = ends[0].cipher()
    assert agreed is not None
    return agreed[0]


@pytest.fixture(scope="module")
def root() -> Signed:
    return sign("root")


@pytest.fixture(scope="module")
def intermediate(root: Signed) -> Signed:
    return sign("intermediate", root)


@pytest.fixture(scope="module")
def leaf(intermediate: Signed) -> Signed:
    return sign("leaf", intermediate, is_authority=False)


def test_an_intermediate_ca_alone_is_a_trust_anchor(tmp_path: Path, intermediate: Signed, leaf: Signed) -> None:
    server = server_context()
    show(server, tmp_path, leaf)
    file = tmp_path / "ca.crt"
    file.write_text(intermediate.pem)
    shake_hands(trusting_context(str(file)), server)
    shake_hands(trusting_context(pem=intermediate.pem), server)


def test_a_listener_accepts_clients_of_an_intermediate_ca(tmp_path: Path, intermediate: Signed, leaf: Signed) -> None:
    server, client = server_context(), trusting_context(pem=intermediate.pem)
    show(server, tmp_path, leaf)
    show(client, tmp_path, leaf)
    file = tmp_path / "ca.crt"
    file.write_text(intermediate.pem)
    add_authorities(server, str(file), "")
    server.verify_mode = ssl.CERT_REQUIRED
    shake_hands(client, server)


def test_a_ca_needs_only_the_basic_constraints_extension(tmp_path: Path, root: Signed) -> None:
    """Python 3.13 requires more extensions by default."""
    server = server_context()
    show(server, tmp_path, sign("leaf", root, is_authority=False))
    shake_hands(trusting_context(pem=root.pem), server)


def test_other_authorities_are_not_trusted(tmp_path: Path, intermediate: Signed, leaf: Signed) -> None:
    server = server_context()
    show(server, tmp_path, leaf)
    with pytest.raises(ssl.SSLCertVerificationError):
        shake_hands(trusting_context(pem=sign("intermediate").pem), server)
    with pytest.raises(ssl.SSLCertVerificationError):
        shake_hands(trusting_context(), server)
    with pytest.raises(ssl.SSLCertVerificationError):
        shake_hands(client_context(), server)


@pytest.mark.parametrize("cipher", ["ECDHE-RSA-AES128-SHA", "AES128-GCM-SHA256", "AES256-SHA"])
def test_ciphers_of_old_servers_are_supported(tmp_path: Path, root: Signed, cipher: str) -> None:
    server = server_context()
    server.maximum_version = ssl.TLSVersion.TLSv1_2
    server.set_ciphers(f"{cipher}:@SECLEVEL=0")
    show(server, tmp_path, sign("leaf", root, is_authority=False))
    assert shake_hands(trusting_context(pem=root.pem), server) == cipher


def test_unverified_servers_may_have_short_keys(tmp_path: Path) -> None:
    server, client = server_context(), client_context()
    server.set_ciphers("DEFAULT:@SECLEVEL=0")
    show(server, tmp_path, sign("leaf", is_authority=False, bits=1024))
    skip_verification(client)
    shake_hands(client, server)


@pytest.mark.parametrize("is_configured", [True, False])
def test_system_authorities_may_have_any_file_name(
    is_configured: bool, tmp_path: Path, intermediate: Signed, leaf: Signed, monkeypatch: pytest.MonkeyPatch
) -> None:
    server, directory = server_context(), tmp_path / "certs"
    show(server, tmp_path, leaf)
    (directory / "..data").mkdir(parents=True)
    broken = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
    (directory / "..data" / "custom-ca.pem").write_bytes(f"# Főtanúsítvány\n{broken}{intermediate.pem}".encode())
    (directory / "custom-ca.pem").symlink_to("..data/custom-ca.pem")
    (directory / "dangling.pem").symlink_to("nowhere")
    (directory / "README").write_bytes(b"\xff no certificate")
    if is_configured:
        monkeypatch.setenv("SSL_CERT_DIR", f"{tmp_path / 'missing'}::{directory}")
    else:
        monkeypatch.delenv("SSL_CERT_DIR", raising=False)
        monkeypatch.setattr("rpc.contexts._SYSTEM_DIRECTORIES", (str(directory),))
    shake_hands(trusting_context(), server)
    with pytest.raises(ssl.SSLCertVerificationError):
        shake_hands(trusting_context(pem=sign("other").pem), server)


def test_a_ca_file_may_have_comments_outside_ascii(tmp_path: Path, intermediate: Signed, leaf: Signed) -> None:
    server, file = server_context(), tmp_path / "ca.pem"
    show(server, tmp_path, leaf)
    file.write_bytes(f"# Főtanúsítvány\n{intermediate.pem}".encode())
    shake_hands(trusting_context(str(file)), server)


def test_no_other_module_creates_contexts() -> None:
    """A context created elsewhere would have Python's defaults, which reject valid peers."""
    makers = {"SSLContext", "create_default_context", "_create_unverified_context", "_create_stdlib_context"}
    found = [
        f"{path.relative_to(ROOT)}:{node.lineno}"
        for folder in PACKAGES
        for path in (ROOT / folder).rglob("*.py")
        if path != ROOT / "rpc" / "contexts.py" and any(maker in path.read_text() for maker in makers)
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Call)
        and (getattr(node.func, "attr", "") in makers or getattr(node.func, "id", "") in makers)
    ]
    assert found == []


@pytest.mark.parametrize(("accepted", "offered", "agree"), [("P-384", "P-384", True), ("P-384", "P-256", False)])
def test_the_key_exchange_is_limited_to_a_group(accepted: str, offered: str, agree: bool, tmp_path: Path) -> None:
    signed = sign("server")
    key = signed.key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    (tmp_path / "pair.pem").write_text(signed.pem + key.decode())
    server, client = server_context(), client_context()
    use_certificate(server, str(tmp_path / "pair.pem"))
    skip_verification(client)
    choose_groups(server, [accepted])
    choose_groups(client, [offered])
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = client.wrap_bio(to_client, to_server), server.wrap_bio(to_server, to_client, server_side=True)
    try:
        for end in ends * 3:
            try:
                end.do_handshake()
            except ssl.SSLWantReadError:
                continue
    except ssl.SSLError:
        assert not agree
    else:
        assert agree and ends[0].version() == "TLSv1.3"


def test_groups_are_left_to_openssl_if_python_cannot_set_them() -> None:
    hybrid_first = ["X25519MLKEM768", "X25519"]
    if not can_choose_groups(hybrid_first):  # Other Pythons may fail here without a newer OpenSSL.
        choose_groups(client_context(), hybrid_first)
    choose_groups(client_context(), ["X25519"])
    assert can_choose_groups(["P-256"])


def test_a_certificate_that_is_no_ca_counts_as_one_only_if_there_is_no_other(tmp_path):
    authority, pinned, file = sign("authority"), sign("pinned", is_authority=False), tmp_path / "ca.pem"
    file.write_text(pinned.pem)
    assert read_authorities(str(file), "") == (pinned.pem,)
    file.write_text(pinned.pem + authority.pem)
    assert read_authorities(str(file), "") == (authority.pem,)
