"""The settings of the built-in CA, roots of the operator's own, and a datacenter that becomes a secondary one."""

import time
import uuid

import pytest
from cryptography import x509

from mesh.identity import certificates
from mesh.naming import CaIdentity

CONFIGURATION = "connect/ca/configuration"


@pytest.fixture(scope="module")
def server(shared_lab):
    server = shared_lab.start_server()
    server.until(lambda: find_root(server))
    return server


def find_root(server):
    return next((root for root in server.get("connect/ca/roots")["Roots"] if root["Active"]), None)


def configure(server, force=False, **settings):
    body = {"Provider": "consul", "Config": settings, "ForceWithoutCrossSigning": force}
    return server.send("PUT", CONFIGURATION, body)


def issue(server):
    leaf = server.until(lambda: server.get(f"agent/connect/ca/leaf/{uuid.uuid4()}"))
    return x509.load_pem_x509_certificates(leaf["CertPEM"].encode())


def new_key():
    return certificates.key_pem(certificates.generate_key())


@pytest.mark.parametrize(
    "settings",
    [
        {"RootCertTTL": "8760h"},
        {"CSRMaxPerSecond": None},
        {"CSRMaxPerSecond": ""},
        {"CSRMaxConcurrent": "0x10"},
        {"SkipValidate": True, "LeafCertTTL": "10m"},
    ],
    ids=str,
)
def test_settings_at_the_edge_are_accepted(server, settings):
    assert configure(server, **settings).status == 200
    assert issue(server)


def test_the_index_of_the_roots_follows_the_configuration(server):
    assert configure(server, LeafCertTTL="51h").status == 200
    index = server.send("GET", "connect/ca/roots").headers["X-Consul-Index"]
    assert int(index) == server.get(CONFIGURATION)["ModifyIndex"]


def test_a_key_in_pkcs8_keeps_its_root(server):
    key = certificates.to_pkcs8(new_key())
    assert configure(server, PrivateKey=key).status == 200
    root = find_root(server)["ID"]
    assert configure(server, PrivateKey=key, LeafCertTTL="24h").status == 200
    assert find_root(server)["ID"] == root
    assert issue(server)


def test_disable_cross_signing_applies_to_the_next_root(server):
    assert configure(server, PrivateKey=new_key(), DisableCrossSigning=True).status == 200
    root = find_root(server)
    assert len(root["IntermediateCerts"]) == 1
    refused = configure(server, PrivateKey=new_key())
    assert refused.status == 500 and "does not support cross-signing" in refused.text
    assert find_root(server)["ID"] == root["ID"]
    assert configure(server, force=True, PrivateKey=new_key(), DisableCrossSigning="false").status == 200
    assert not find_root(server)["IntermediateCerts"]
    assert configure(server, PrivateKey=new_key()).status == 200


def test_a_root_keeps_the_certificates_above_it(server):
    authority, now = CaIdentity(server.get("connect/ca/roots")["TrustDomain"]), time.time()
    top_key, key = certificates.generate_key(), certificates.generate_key()
    top = certificates.create_root(top_key, "company.example", 1, now, 1e8, "top")
    request, _ = certificates.load_request(certificates.create_request(key, authority))
    own = certificates.create_intermediate(request, top, top_key, authority, 2, now, 1e7)
    chain = certificates.to_pem(own) + certificates.to_pem(top)
    for ttl in ("24h", "25h"):
        assert configure(server, PrivateKey=certificates.key_pem(key), RootCert=chain, LeafCertTTL=ttl).status == 200
        assert (find_root(server)["ID"], find_root(server)["RootCert"]) == (certificates.fingerprint(own), chain)
        assert certificates.is_issued_by(issue(server)[0], own)


def test_an_expired_root_signs_nothing(lab):
    key = certificates.generate_key()
    root = certificates.create_root(key, "old.consul", 1, time.time() - 7200, 3600, "old")
    settings = {"private_key": certificates.key_pem(key), "root_cert": certificates.to_pem(root)}
    server = lab.start_server(connect={"ca_config": settings})
    server.until(lambda: find_root(server))
    response = server.send("GET", "agent/connect/ca/leaf/web")
    assert response.status == 500 and "root expired: certificate expired" in response.text


def test_a_cluster_with_an_unusable_key_starts_and_can_be_corrected(lab):
    server = lab.start_server(connect={"ca_config": {"private_key": "garbage"}})
    server.until(lambda: configure(server, LeafCertTTL="24h").status == 200)
    assert issue(server)


def test_a_former_primary_datacenter_keeps_its_root_for_a_while(lab):
    primary, other = lab.start_server(), lab.start_server(datacenter="dc2")
    new, old = (agent.until(lambda agent=agent: find_root(agent))["ID"] for agent in (primary, other))
    other.restart(primary_datacenter="dc1", retry_join_wan=[primary.address("serf_wan")])
    other.until(lambda: find_root(other)["ID"] == new)
    assert {root["ID"] for root in other.get("connect/ca/roots")["Roots"]} == {old, new}
    assert configure(other, LeafCertTTL="24h").status == 200
    assert {root["ID"] for root in other.get("connect/ca/roots")["Roots"]} == {old, new}


def test_a_secondary_datacenter_has_a_configuration_before_it_reaches_the_primary(lab):
    server = lab.start_server(datacenter="dc2", primary_datacenter="dc1")
    assert server.until(lambda: server.get(CONFIGURATION))["Provider"] == "consul"


def test_another_private_key_replaces_the_intermediate_certificate_of_a_secondary_datacenter(lab):
    wan = [lab.start_server().address("serf_wan")]
    secondary = lab.start_server(datacenter="dc2", primary_datacenter="dc1", retry_join_wan=wan)
    secondary.until(lambda: find_root(secondary))
    signers, key = [], new_key()
    for settings in ({}, {"PrivateKey": key}, {"PrivateKey": key, "LeafCertTTL": "10h"}):
        secondary.until(lambda settings=settings: configure(secondary, **settings).status == 200)
        signers.append(issue(secondary)[1])
    assert signers[0] != signers[1] == signers[2]


def test_unchanged_settings_do_not_store_the_force_flag(server):
    for force in (False, True):
        assert configure(server, force=force, IntermediateCertTTL="8000h").status == 200
    assert server.get(CONFIGURATION)["ForceWithoutCrossSigning"] is False
