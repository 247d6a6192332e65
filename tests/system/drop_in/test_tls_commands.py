"""`tls cert create` with CAs that other tools made."""

import datetime
import ipaddress
import subprocess

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes

from mesh.identity.certificates import generate_key, key_pem, to_pem

DOMAINS = [x509.DNSName(".consul"), x509.DNSName("localhost")]


def create_certificate(program, folder, *flags, extension=None, days=30):
    """Return the command's exit code, for a CA with only basic constraints and `extension`."""
    key, name, now = generate_key(), x509.Name.from_rfc4514_string("CN=CA"), datetime.datetime.now()
    begin, end = now - datetime.timedelta(30), now + datetime.timedelta(days)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, begin, end)
    for item in filter(None, (x509.BasicConstraints(True, None), extension)):
        builder = builder.add_extension(item, critical=False)
    (folder / "consul-agent-ca.pem").write_text("Zürich\n" + to_pem(builder.sign(key, hashes.SHA256())), "utf-8")
    (folder / "consul-agent-ca-key.pem").write_text(key_pem(key))
    return subprocess.run([program, "tls", "cert", "create", "-server", *flags], cwd=folder, timeout=120).returncode


def test_additional_names_are_trimmed_and_may_be_empty(program, tmp_path):
    values = "dnsname=", "dnsname= a.example ", "ipaddress=", "ipaddress= ::ffff:10.0.0.1"
    assert create_certificate(program, tmp_path, *(f"-additional-{value}" for value in values)) == 0
    certificate = x509.load_pem_x509_certificate((tmp_path / "dc1-server-consul-0.pem").read_bytes())
    extension = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName)
    names = [str(name.value) for name in extension.value]
    assert names == ["a.example", "server.dc1.consul", "localhost", "10.0.0.1", "127.0.0.1"]


@pytest.mark.parametrize(
    ("extension", "flag", "code"),
    [
        (x509.NameConstraints(DOMAINS, None), "-dc=us_east", 0),
        (x509.NameConstraints(DOMAINS, None), "-additional-dnsname=notlocalhost", 1),
        (x509.NameConstraints(None, [x509.DNSName("DC2.consul")]), "-dc=dc2", 1),
        (x509.NameConstraints([x509.IPAddress(ipaddress.ip_network("10.0.0.0/8"))], None), "-dc=dc1", 1),
        (x509.KeyUsage(True, *[False] * 8), "-dc=dc1", 1),
        (x509.ExtendedKeyUsage([x509.ExtendedKeyUsageOID.CODE_SIGNING]), "-dc=dc1", 1),
        (None, "-dc=" + "a" * 60, 0),
    ],
)
def test_a_ca_signs_what_its_extensions_allow(program, tmp_path, extension, flag, code):
    assert create_certificate(program, tmp_path, flag, extension=extension) == code


def test_the_cluster_id_is_in_lower_case(program, tmp_path):
    subprocess.run([program, "tls", "ca", "create", "-cluster-id=AB"], cwd=tmp_path, timeout=120, check=True)
    extensions = x509.load_pem_x509_certificate((tmp_path / "consul-agent-ca.pem").read_bytes()).extensions
    assert extensions.get_extension_for_class(x509.SubjectAlternativeName).value[0].value == "spiffe://ab.consul"


def test_an_expired_ca_signs_nothing(program, tmp_path):
    assert create_certificate(program, tmp_path, days=-2) == 1


def test_the_domain_may_end_with_a_dot(program, tmp_path):
    for words in ("ca", "create"), ("cert", "create", "-server"):
        subprocess.run([program, "tls", *words, "-domain=consul."], cwd=tmp_path, timeout=120, check=True)
    assert (tmp_path / "dc1-server-consul.-0.pem").exists()


def test_a_wildcard_is_no_name_constraint(lictor_only, program, tmp_path):
    words = [program, "tls", "ca", "create", "-name-constraint", "-additional-name-constraint=*.example.com"]
    result = subprocess.run(words, cwd=tmp_path, capture_output=True, text=True, timeout=120)
    assert result.returncode == 1 and "a domain covers all names below it" in result.stderr
