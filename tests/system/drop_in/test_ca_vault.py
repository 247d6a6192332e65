"""Vault as the CA: narrow policies, short-lived tokens, and engines that operators have set up."""

import time
import uuid

import pytest
from cryptography import x509

from mesh.identity import certificates
from tests.support.services.vault import ROOT_TOKEN, running_vault

CONFIGURATION = "connect/ca/configuration"
TOKEN_RULES = """
path "auth/token/renew-self" { capabilities = ["update"] }
path "auth/token/lookup-self" { capabilities = ["read"] }
"""


@pytest.fixture(scope="module")
def vault(tmp_path_factory):
    with running_vault(tmp_path_factory.mktemp("vault")) as vault:
        yield vault


@pytest.fixture(scope="module")
def server(shared_lab):
    server = shared_lab.start_server()
    server.until(lambda: find_root(server))
    return server


def find_root(server):
    return next((root for root in server.get("connect/ca/roots")["Roots"] if root["Active"]), None)


def new_path():
    return f"pki-{uuid.uuid4()}"


def mount(vault):
    path = new_path()
    vault.ask("POST", f"sys/mounts/{path}", {"type": "pki", "config": {"max_lease_ttl": "20000h"}})
    return path


def mount_root(vault):
    path = mount(vault)
    vault.ask("POST", f"{path}/root/generate/internal", {"common_name": path, "key_type": "ec", "ttl": "20000h"})
    return path


def configure(server, vault, root, intermediate, token=ROOT_TOKEN):
    settings = {"Address": vault.address, "CAFile": str(vault.ca_file), "Token": token}
    settings |= {"RootPKIPath": root, "IntermediatePKIPath": intermediate}
    return server.send("PUT", CONFIGURATION, {"Provider": "vault", "Config": settings})


def use(server, vault, root, intermediate, token=ROOT_TOKEN):
    if server.get(CONFIGURATION)["Provider"] == "vault":
        server.put(CONFIGURATION, {"Provider": "consul", "Config": {}, "ForceWithoutCrossSigning": True})
    response = configure(server, vault, root, intermediate, token)
    assert response.status == 200, response.text


def issue(server):
    leaf = server.until(lambda: server.get(f"agent/connect/ca/leaf/{uuid.uuid4()}"))
    return x509.load_pem_x509_certificates(leaf["CertPEM"].encode())


def test_existing_engines_need_no_permission_for_mounts(server, vault):
    root, intermediate = mount_root(vault), mount(vault)
    rules = f"""{TOKEN_RULES}
    path "{root}/root/sign-intermediate" {{ capabilities = ["update"] }}
    path "{intermediate}/*" {{ capabilities = ["create", "read", "update", "delete", "list"] }}
    """
    use(server, vault, root, intermediate, vault.token(rules))
    assert issue(server)


def test_a_wrong_token_is_refused_and_signing_goes_on(server, vault):
    root, intermediate = mount_root(vault), mount(vault)
    use(server, vault, root, intermediate)
    assert configure(server, vault, root, intermediate, "mistyped").status == 500
    assert issue(server)


def test_a_root_that_is_rotated_in_vault_lasts_for_years(server, vault):
    root = new_path()
    use(server, vault, root, new_path())
    rotated = vault.ask("POST", f"{root}/root/rotate/internal", {"common_name": "next", "key_type": "ec"})
    assert rotated["data"]["expiration"] > time.time() + 9 * 365 * 86400


def test_new_engines_need_no_permission_to_read_mounts(lab, vault):
    server, root, intermediate = lab.start_server(), new_path(), new_path()
    rules = TOKEN_RULES + "".join(
        f"""
        path "sys/mounts/{path}" {{ capabilities = ["create", "update"] }}
        path "{path}/*" {{ capabilities = ["create", "read", "update", "delete", "list"] }}
        """
        for path in (root, intermediate)
    )
    server.until(lambda: find_root(server))
    use(server, vault, root, intermediate, vault.token(rules))
    assert issue(server)


def test_a_token_of_a_few_seconds_is_renewed(server, vault):
    token = vault.token('path "*" { capabilities = ["create", "read", "update", "delete", "sudo"] }', period="12s")
    use(server, vault, mount_root(vault), new_path(), token)
    first = vault.ask("GET", "auth/token/lookup-self", token=token)["data"]["creation_time"]

    def has_outlived_its_period():
        return vault.ask("GET", "auth/token/lookup-self", token=token)["data"]["last_renewal_time"] > first + 12

    server.until(has_outlived_its_period, 40)
    assert issue(server)


def test_an_intermediate_without_its_root_can_be_the_root(server, vault):
    company, root = mount_root(vault), mount(vault)
    request = vault.ask("POST", f"{root}/intermediate/generate/internal", {"common_name": "mesh", "key_type": "ec"})
    signed = vault.ask("POST", f"{company}/root/sign-intermediate", {"csr": request["data"]["csr"], "ttl": "19000h"})
    pem = signed["data"]["certificate"]
    vault.ask("POST", f"{root}/intermediate/set-signed", {"certificate": pem})
    use(server, vault, root, new_path())
    assert find_root(server)["RootCert"].strip() == pem.strip()
    leaf, *others = issue(server)
    (issuer,) = (other for other in others if certificates.is_issued_by(leaf, other))
    assert certificates.is_issued_by(issuer, certificates.load_certificate(pem))


def test_a_secondary_datacenter_refuses_a_wrong_token(shared_lab, server, vault):
    wan = [server.address("serf_wan")]
    secondary = shared_lab.start_server(datacenter="dc2", primary_datacenter="dc1", retry_join_wan=wan)
    secondary.until(lambda: find_root(secondary))
    root, intermediate = new_path(), new_path()
    use(secondary, vault, root, intermediate)
    assert configure(secondary, vault, root, intermediate, "wrong").status == 500
    assert issue(secondary)


def start_secondary(lab, primary, datacenter, **settings):
    wan = [primary.address("serf_wan")]
    secondary = lab.start_server(datacenter=datacenter, primary_datacenter="dc1", retry_join_wan=wan, **settings)
    secondary.until(lambda: find_root(secondary))
    return secondary


def test_a_secondary_datacenter_ignores_the_path_of_the_root(lab, server, vault):
    settings = {"address": vault.address, "ca_file": str(vault.ca_file), "token": ROOT_TOKEN}
    settings |= dict.fromkeys(("root_pki_path", "intermediate_pki_path"), new_path())
    assert issue(start_secondary(lab, server, "dc3", connect={"ca_provider": "vault", "ca_config": settings}))


def test_the_engine_of_the_root_issues_no_leaves(lictor_only, lab, server, vault):
    root = mount_root(vault)
    use(server, vault, root, new_path())
    assert "must be different mounts" in configure(server, vault, root, root).text
    assert "would lose its key" in configure(start_secondary(lab, server, "dc4"), vault, root, root).text


@pytest.mark.parametrize("suffix", [" (1)", "ä", "//x", "%41"])
def test_the_path_of_a_mount_may_have_any_printable_characters(server, vault, suffix):
    intermediate = new_path() + suffix
    use(server, vault, mount_root(vault), intermediate)
    assert issue(server)
    assert intermediate.replace("//", "/") + "/" in vault.ask("GET", "sys/mounts")["data"]


def test_a_password_may_be_a_number(lab, vault):
    vault.ask("PUT", "sys/policies/acl/all", {"policy": 'path "*" { capabilities = ["create", "read", "update"] }'})
    path = new_path()
    vault.ask("POST", f"sys/auth/{path}", {"type": "userpass"})
    vault.ask("POST", f"auth/{path}/users/mesh", {"password": "1234", "token_policies": "all"})
    server = lab.start_server()
    server.until(lambda: find_root(server))
    settings = {"Address": vault.address, "CAFile": str(vault.ca_file), "RootPKIPath": mount_root(vault)}
    method = {"Type": "userpass", "MountPath": path, "Params": {"username": "mesh", "password": 1234}}
    settings |= {"IntermediatePKIPath": new_path(), "AuthMethod": method}
    server.put(CONFIGURATION, {"Provider": "vault", "Config": settings})
    assert issue(server)
