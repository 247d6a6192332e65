"""Which changes of the built-in CA's configuration replace its root."""

from mesh.identity.certificates import generate_key, key_pem


def test_removing_an_own_key_retires_its_root(lab):
    server = lab.start_server()

    def configure(**settings):
        config = {"LeafCertTTL": "72h", "IntermediateCertTTL": "8760h", **settings}
        server.put("connect/ca/configuration", {"Provider": "consul", "Config": config})
        (root,) = (root for root in server.get("connect/ca/roots")["Roots"] if root["Active"])
        return root["SigningKeyID"]

    server.until(lambda: server.get("connect/ca/roots")["Roots"])
    for without_key in ({"PrivateKey": ""}, {}):
        own = configure(PrivateKey=key_pem(generate_key("ec", 256)))
        assert configure(**server.get("connect/ca/configuration")["Config"] | {"LeafCertTTL": "48h"}) == own
        generated = configure(**without_key)
        assert generated != own
        assert configure(LeafCertTTL="24h") == generated


def test_a_trust_domain_is_in_lower_case(lab):
    cluster_id = "11111111-2222-3333-4444-55555555AAAA"
    server = lab.start_server(connect={"enabled": True, "ca_config": {"cluster_id": cluster_id}})
    assert server.until(lambda: server.get("connect/ca/roots")["TrustDomain"]) == f"{cluster_id.lower()}.consul"
