"""Where proxies fetch the keys that verify tokens."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from mesh.envoy.clusters import cluster_message
from mesh.envoy.http.jwt import key_clusters
from mesh.envoy.messages import unpack
from mesh.envoy.policies.access import access_rules
from mesh.envoy.resource import CLUSTER, FILTER, LISTENER, ROUTES, SECRET, Resources
from mesh.envoy.tls import client_socket
from mesh.envoy.translate import translate_snapshot
from mesh.policies.authorization import Authorization, JwtProvider, Permission, Rule
from mesh.requests import JwtRequirement
from mesh.snapshot.parts import ClientTls
from tests.mesh.envoy import rbac_model
from tests.mesh.envoy.issuer import issuer
from tests.mesh.snapshot.world import World


@pytest.mark.parametrize(
    ("ca", "trusted"),
    [
        ({"Filename": "/ca.pem"}, {"filename": "/ca.pem"}),
        ({"InlineString": "PEM"}, {"inline_string": "PEM"}),
        ({"InlineBytes": "UEVN"}, {"inline_string": "PEM"}),
        ({"EnvironmentVariable": "CA"}, {"environment_variable": "CA"}),
    ],
)
def test_the_jwks_server_is_verified_with_its_own_ca(ca: dict[str, str], trusted: dict[str, Any]) -> None:
    cluster = {"DiscoveryType": "LOGICAL_DNS", "TLSCertificates": {"TrustedCA": ca}}
    keys = {"Remote": {"URI": "https://login.example/keys", "JWKSCluster": cluster}}
    entry = {"Kind": "jwt-provider", "Name": "okta", "JSONWebKeySet": keys}
    (found,) = key_clusters([JwtProvider("okta", json.dumps(entry))])
    assert found.discovery == "logical-dns" and found.tls is not None
    sources = {"filename": found.tls.ca_file, "inline_string": found.tls.ca_text}
    sources["environment_variable"] = found.tls.ca_variable
    assert {kind: value for kind, value in sources.items() if value} == trusted
    assert next(iter(trusted.values())).encode() in cluster_message(found).transport_socket.typed_config.value


AUTHORITY = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"


async def translate_with_keys_at(uri: str) -> tuple[Resources, list[str]]:
    """The resources of a sidecar that fetches keys, and its problems."""
    world, problems = World(), list[str]()
    await world.write(Kind="service-defaults", Name="web", Protocol="http")
    await world.write(Kind="jwt-provider", Name="okta", JSONWebKeySet={"Remote": {"URI": uri}})
    needed = {"Providers": [{"Name": "okta"}]}
    await world.write(Kind="service-intentions", Name="web", Sources=[{"Name": "shop", "Action": "allow"}], JWT=needed)
    return translate_snapshot(await world.compose(await world.sidecar("web")), problems.append), problems


async def test_the_system_ca_certificates_are_sent_inline(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "bundle").write_text(f"# a comment\n{AUTHORITY}")
    (tmp_path / "more").mkdir()
    (tmp_path / "more" / "custom.pem").write_text(AUTHORITY.replace("AAAA", "BBBB") + "a private key")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "bundle"))
    monkeypatch.setenv("SSL_CERT_DIR", str(tmp_path / "more"))
    resources, _ = await translate_with_keys_at("https://login.example/keys")
    cluster, secret = resources[CLUSTER]["jwks_cluster_okta"].encoded, resources[SECRET]["system-roots"].encoded
    assert b"system-roots" in cluster and str(tmp_path).encode() not in cluster
    assert (AUTHORITY + AUTHORITY.replace("AAAA", "BBBB")).encode() in secret and b"private" not in secret


async def test_the_usual_bundle_is_sent_where_openssl_knows_none(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", "/nowhere")
    resources, _ = await translate_with_keys_at("https://login.example/keys")
    assert b"BEGIN CERTIFICATE" in resources[SECRET]["system-roots"].encoded


async def test_no_keys_are_fetched_without_any_authority(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "bundle").touch()
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "bundle"))
    monkeypatch.delenv("SSL_CERT_DIR", raising=False)
    resources, problems = await translate_with_keys_at("https://login.example/keys")
    assert "jwks_cluster_okta" not in resources[CLUSTER] and "no bundle of certificate authorities" in problems[0]


@pytest.mark.parametrize(
    ("host", "sni", "kind", "name"),
    [
        ("login.example", "login.example", "DNS", "login.example"),
        ("login.example.", "login.example", "DNS", "login.example"),
        ("127.0.0.1", "", "IP_ADDRESS", "127.0.0.1"),
        ("FD00:0::1", "", "IP_ADDRESS", "fd00::1"),
    ],
)
def test_a_server_outside_the_mesh_is_verified_by_name_or_address(host: str, sni: str, kind: str, name: str) -> None:
    context = unpack(client_socket(ClientTls(host, mesh=False, ca_text="PEM"))["typed_config"])
    first = context.common_tls_context.validation_context.match_typed_subject_alt_names[0]
    assert (context.sni, first.SanType.Name(first.san_type), first.matcher.exact) == (sni, kind, name)


async def test_an_intention_that_requires_tokens_needs_no_other_filter() -> None:
    """Connections that do not have the filter yet would reject valid tokens."""
    world = World()
    await world.write(Kind="service-defaults", Name="web", Protocol="http")
    await world.write(**issuer("okta")[0])
    web = await world.sidecar("web")
    before = translate_snapshot(await world.compose(web))
    needed = {"Providers": [{"Name": "okta"}]}
    await world.write(Kind="service-intentions", Name="web", Sources=[{"Name": "shop", "Action": "allow"}], JWT=needed)
    after = translate_snapshot(await world.compose(web))
    assert [item.version for item in after[LISTENER].values()] == [item.version for item in before[LISTENER].values()]
    assert (after[FILTER] != before[FILTER]) and (after[ROUTES] != before[ROUTES])


@pytest.mark.parametrize("default", [True, False])
def test_one_token_needs_the_claims_of_an_intention_and_of_its_permission(default: bool) -> None:
    def require(claim: str) -> tuple[JwtRequirement, ...]:
        return tuple(JwtRequirement(name, (((claim,), "yes"),)) for name in ("corp", "partner"))

    def passes(**claims: list[str]) -> bool:
        payloads = {f"jwt_payload_{name}": dict.fromkeys(listed, "yes") for name, listed in claims.items()}
        return rbac_model.is_allowed(rules, rbac_model.Attributes("", {}, payloads))

    rule = Rule("*", permissions=(Permission("allow", jwt=require("admin")), Permission("deny")), jwt=require("staff"))
    rules = access_rules(Authorization("web", "own.consul", (rule,), default, plain=True), http=True)
    assert passes(corp=["staff", "admin"], partner=["staff"])
    assert not passes(corp=["staff"], partner=["admin"])
