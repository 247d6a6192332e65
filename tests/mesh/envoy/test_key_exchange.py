"""Which groups an Envoy gets: one that it does not know would cost it a listener."""

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from mesh.envoy.key_exchange import cluster_with_groups, listener_with_groups
from mesh.snapshot.parts import ClientTls, Cluster, FilterChain, Listener, ServerTls, TcpProxy, TlsVersions

HYBRID_FIRST = ("X25519MLKEM768", "X25519", "P-256")


@pytest.mark.parametrize(
    ("envoy_version", "configured", "sent"),
    [
        ("1.40.0", (), ()),
        ("", (), ()),
        ("1.36.2", (), HYBRID_FIRST),
        ("1.36.2+BoringSSL-FIPS", (), ()),
        ("1.35.9", (), ()),
        ("1.40.0", HYBRID_FIRST, HYBRID_FIRST),
        ("1.35.9", HYBRID_FIRST, ("X25519", "P-256")),
        ("1.40.0+BoringSSL-FIPS", HYBRID_FIRST, ("X25519", "P-256")),
        ("1.20.0", ("P-384",), ("P-384",)),
    ],
)
def test_each_envoy_version_gets_the_groups_it_supports(
    envoy_version: str, configured: tuple[str, ...], sent: tuple[str, ...]
) -> None:
    versions = TlsVersions(groups=configured)
    cluster = cluster_with_groups(Cluster("web", tls=ClientTls("web", versions=versions)), envoy_version)
    assert cluster.tls is not None and cluster.tls.versions.groups == sent
    chain = FilterChain(TcpProxy(), "public", ServerTls(versions=versions))
    listener = listener_with_groups(
        Listener("public", "127.0.0.1", 1, "inbound", (chain,), default=chain), envoy_version
    )
    for adapted in (*listener.chains, listener.default):
        assert adapted is not None and adapted.tls is not None and adapted.tls.versions.groups == sent


def test_an_envoy_without_any_of_the_groups_gets_no_others() -> None:
    cluster = Cluster("web", tls=ClientTls("web", versions=TlsVersions(groups=("X25519MLKEM768",))))
    with pytest.raises(ValueError, match="does not support X25519MLKEM768"):
        cluster_with_groups(cluster, "1.30.0")
