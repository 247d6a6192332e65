"""What a certificate of the mesh carries, whatever its request asks for."""

from __future__ import annotations

import ipaddress
import time

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import dsa, ec, ed25519, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from mesh.identity import certificates
from mesh.identity.allowed_names import Gateway, allowed_names, find_gateway, requested_names
from mesh.identity.certificates import CertificateError
from mesh.lookup import bind_lookup
from mesh.naming import AgentIdentity, CaIdentity, ServiceIdentity
from model.names import EntryKey
from model.structs.config_entries import IngressGatewayConfigEntry, IngressListener, IngressService
from server.certificate_authority.roots import is_renewal_due

DOMAIN = "11111111-2222-3333-4444-555555555555.consul"
AGENT = AgentIdentity(DOMAIN, "dc1", "c")


def kept(identity: AgentIdentity, *names: str, domain: str = "consul.") -> list[str]:
    return [name.value for name in allowed_names(identity, names, (), domain)]


@pytest.mark.parametrize("name", ["localhost", "c", "c.node.consul", "c.node.dc1.consul", "c.example", "C.Example."])
def test_an_agent_may_have_its_own_names_and_foreign_ones(name: str) -> None:
    assert kept(AGENT, name) == [name.lower().rstrip(".")]


@pytest.mark.parametrize(
    "name",
    [
        *("server.dc1.consul", "SERVER.dc1.Consul.", "server.dc2.consul", "s.server.dc1.consul", "consul", ".consul"),
        *("*.dc1.consul", "*.consul", "*", "*.example.com", "s", "s.node.consul", "s.node.dc1.consul"),
        *("c.node.dc2.consul", "web.service.consul", f"web.default.dc1.internal.{DOMAIN}", "10.0.0.1", ""),
        *("a\0.example", "a b.example", "ä.example"),
        *("server.dc1.consul..", "x" * 64 + ".example", "a." * 127 + "example"),
    ],
)
def test_an_agent_may_not_have_the_names_of_others(name: str) -> None:
    assert kept(AGENT, name) == []


def test_a_nodes_name_does_not_make_it_a_server() -> None:
    assert kept(AGENT._replace(node="server.dc1.consul"), "server.dc1.consul", "server.dc1.consul.node.consul") == []
    assert kept(AGENT, "server.dc1.corp.example", "server.dc1.consul", domain="corp.example") == []


def test_addresses_of_other_nodes_are_left_out_and_services_have_no_names() -> None:
    addresses = [ipaddress.ip_address(one) for one in ("127.0.0.1", "::1", "10.0.0.1", "10.0.0.2", "0.0.0.0")]
    found = allowed_names(AGENT, (), addresses, "consul", {"10.0.0.1"}.__contains__)
    assert [str(name.value) for name in found] == ["127.0.0.1", "::1", "10.0.0.2"]
    assert allowed_names(ServiceIdentity(DOMAIN, "default", "dc1", "web"), ["localhost"], addresses, "consul") == []


def test_an_ingress_gateway_may_have_its_hosts() -> None:
    gateway = ServiceIdentity(DOMAIN, "default", "dc1", "edge")
    asked = [
        *("*.ingress.consul", "*.ingress.dc1.consul", "shop.example", "*.shop.example", "SHOP.example"),
        *("other.example", "*.ingress.dc2.consul", "server.dc1.consul", "*.consul", "*", "edge"),
    ]
    hosts = ["Shop.example", "*.shop.example", "server.dc1.consul", "*"]
    found = [name.value for name in allowed_names(gateway, asked, (), "consul.", gateway=Gateway(hosts))]
    assert found == ["*.ingress.consul", "*.ingress.dc1.consul", "shop.example", "*.shop.example"]
    assert allowed_names(gateway, asked, (), "consul.") == []


def test_a_gateway_has_the_names_of_only_those_namespaces_that_its_own_entry_serves() -> None:
    services = [IngressService(name="web", namespace="prod", hosts=["shop.example"])]
    entry = IngressGatewayConfigEntry(name="edge", namespace="edges", listeners=[IngressListener(services=services)])
    lookup = bind_lookup({EntryKey("ingress-gateway", "edge", "edges"): entry}.get)
    served = ["*.ingress.prod.dc1.consul", "*.ingress.edges.ns.consul", "shop.example"]
    asked = [*served, "*.ingress.staging.dc1.consul", "*.ingress.consul"]
    for namespace, expected in (("edges", served), ("staging", []), ("default", [])):
        identity = ServiceIdentity(DOMAIN, namespace, "dc1", "edge")
        found = allowed_names(identity, asked, (), "consul", gateway=find_gateway(lookup, identity))
        assert [name.value for name in found] == expected


def greedy(key: ec.EllipticCurvePrivateKey) -> str:
    """A request for a certificate that may do everything."""
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "server.dc1.consul")])
    names = [x509.UniformResourceIdentifier(AGENT.uri), x509.DNSName("server.dc1.consul"), x509.RFC822Name("a@b.c")]
    usage = x509.KeyUsage(*(True,) * 9)
    return (
        x509.CertificateSigningRequestBuilder()
        .subject_name(name)
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE]), critical=False)
        .sign(key, hashes.SHA256())
        .public_bytes(serialization.Encoding.PEM)
        .decode()
    )


def test_only_the_key_and_the_identity_are_taken_from_a_request() -> None:
    root_key = certificates.generate_key()
    root = certificates.create_root(root_key, DOMAIN, 7, time.time(), 3600, "test")
    request, identity = certificates.load_request(greedy(certificates.generate_key()))  # type: ignore[arg-type]
    assert requested_names(request) == (["server.dc1.consul"], [])
    issued = certificates.sign_leaf(request, identity, root, root_key, 8, time.time(), 3600)
    found = certificates.load_certificate(issued.pem)
    assert not list(found.subject) and found.public_key() == request.public_key()
    names = found.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert list(names) == [x509.UniformResourceIdentifier(AGENT.uri)]
    assert not found.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    usage = found.extensions.get_extension_for_class(x509.KeyUsage).value
    assert not usage.key_cert_sign and not usage.crl_sign
    uses = found.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    assert set(uses) == {ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.SERVER_AUTH}


def requested(*uris: str, key: object = None) -> str:
    names = x509.SubjectAlternativeName([x509.UniformResourceIdentifier(uri) for uri in uris])
    signer = key or certificates.generate_key()
    kind = None if isinstance(signer, ed25519.Ed25519PrivateKey) else hashes.SHA256()
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([])).add_extension(names, critical=False)
    return builder.sign(signer, kind).public_bytes(serialization.Encoding.PEM).decode()  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("uris", "problem"),
    [
        ((AGENT.uri, AGENT.uri.replace("/c", "/d")), "invalid number of URIs: 2"),
        ((f"spiffe://{DOMAIN}/agent/client/dc/dc1/id/x%2F..%2F..%2Fsvc%2Fweb",), "not in the expected format"),
        (("https://server.dc1.consul/",), "must have 'spiffe' scheme"),
    ],
)
def test_a_request_names_one_identity(uris: tuple[str, ...], problem: str) -> None:
    with pytest.raises(CertificateError, match=problem):
        certificates.load_request(requested(*uris))


def test_keys_are_of_a_kind_and_size_that_can_be_used() -> None:
    certificates.load_request(requested(AGENT.uri, key=rsa.generate_private_key(65537, 2048)))
    for key, problem in (
        (rsa.generate_private_key(65537, 1024), "has 1024 bits, not 2048 to 8192"),
        (dsa.generate_private_key(2048), "must be ECDSA or RSA"),
        (ed25519.Ed25519PrivateKey.generate(), "must be ECDSA or RSA"),
        (ec.generate_private_key(ec.SECP256K1()), "on the curve secp256k1"),
    ):
        with pytest.raises(CertificateError, match=problem):
            certificates.load_request(requested(AGENT.uri, key=key))
    with pytest.raises(CertificateError, match="larger than"):
        certificates.load_request(requested(AGENT.uri) + " " * 70_000)


def test_the_names_of_a_request_without_a_subject_are_critical() -> None:
    request, _ = certificates.load_request(certificates.create_request(certificates.generate_key(), AGENT))
    assert not request.subject
    assert request.extensions.get_extension_for_class(x509.SubjectAlternativeName).critical


def test_authorities_that_were_created_in_any_wrong_time_zone_are_valid() -> None:
    key, now, authority = certificates.generate_key(), 1.8e9, CaIdentity(DOMAIN)
    ahead = now + 26 * 3600
    root = certificates.create_root(key, DOMAIN, 1, ahead, 1e9, "test")
    request, _ = certificates.load_request(certificates.create_request(key, authority))
    intermediate = certificates.create_intermediate(request, root, key, authority, 2, ahead, 365 * 86400)
    for certificate in (root, intermediate, certificates.cross_sign(root, root, key, 3, ahead, 3600)):
        assert certificate.not_valid_before_utc.timestamp() < now
    assert not is_renewal_due(certificates.create_intermediate(request, root, key, authority, 4, now, 3 * 3600), now)


def test_the_address_of_another_node_is_left_out_in_its_ipv6_form_too() -> None:
    identity, address = AgentIdentity("a.consul", "dc1", "web"), ipaddress.ip_address("::ffff:10.0.0.1")
    assert allowed_names(identity, [], [address], "consul", lambda text: text == "10.0.0.1") == []
