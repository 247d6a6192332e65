"""The entries of federated trust domains."""

import pytest

from model.structs.config_entries import TrustDomainConfigEntry
from model.structs.connect import SpiffeBundle
from server.spiffe.rows import BUNDLES, FetchedBundle, list_trust_domains, read_bundle, write_row
from tests.mesh.spiffe.foreign_domain import ForeignDomain
from tests.server.certificate_authority.mesh_server import MeshServer
from tests.server.endpoints.acl_server import acl_server, refusal

ROOTS, URL, ENDPOINT = [ForeignDomain().root], "https://127.0.0.1:1/", "spiffe://corp.example/server"


def entry(name="corp.example", **fields):
    return TrustDomainConfigEntry(kind="trust-domain", name=name, **fields)


@pytest.mark.parametrize(
    ("reason", "invalid"),
    [
        ("Name", entry("spiffe://corp.example", url=URL)),
        ("Kubernetes accounts", entry("cluster.local", url=URL)),
        ("or Roots", entry()),
        ("URL", entry(url="http://a/")),
        ("URL", entry(url="https://user@a/")),
        ("URL", entry(url="https://[/")),
        ("Roots: expected", entry(roots=["text"])),
        ("CACert: expected", entry(url=URL, ca_cert="text")),
        ("they need EndpointID", entry(url=URL, roots=ROOTS)),
        ("needs Roots", entry(url=URL, endpoint_id=ENDPOINT)),
        ("begins with", entry("other.example", url=URL, endpoint_id=ENDPOINT, roots=ROOTS)),
    ],
)
async def test_an_invalid_entry_is_refused(reason, invalid):
    assert reason in await refusal(MeshServer().call("ConfigEntry.Apply", entry=invalid))


async def test_no_entry_replaces_the_own_bundle():
    await (server := MeshServer()).ca.initialize()
    assert "own trust" in await refusal(server.call("ConfigEntry.Apply", entry=entry(server.ca.trust_domain, url=URL)))


async def test_mesh_write_is_not_enough():
    server = await acl_server()
    await server.policy("mesh", 'mesh = "write"')
    token = (await server.token("mesh")).secret_id
    for method in ("ConfigEntry.Apply", "ConfigEntry.Delete"):
        assert "operator:write" in await refusal(server.call(method, entry=entry(url=URL), token=token))


async def test_a_fetched_bundle_does_not_outlive_its_entry():
    async def roots():
        return [bundle.roots for bundle in (await server.call("ConnectCA.FederatedBundles")).bundles]

    await (server := MeshServer()).call("ConfigEntry.Apply", entry=entry(url=URL))
    origin = read_bundle(server.store, list_trust_domains(server.store)[0][0]).origin
    await write_row(server, f"{BUNDLES}corp.example", FetchedBundle(origin, SpiffeBundle(roots=ROOTS)))
    for method, expected in (("Apply", [ROOTS]), ("Delete", []), ("Apply", [None])):
        await server.call(f"ConfigEntry.{method}", entry=entry(url=f"{URL}moved"))
        assert await roots() == expected
