"""consul-k8s's custom resources as configuration entries."""

import pytest

from mesh.documents.names import Names
from mesh.proxy_code import is_marked
from tests.mesh.documents.translations import entries, translated


def test_resources_become_the_entries_of_their_kind():
    found = entries("""
apiVersion: consul.hashicorp.com/v1alpha1
kind: ServiceIntentions
metadata: {name: to-web}
spec:
  destination: {name: web}
  sources:
  - {name: shop, action: allow}
  - name: admin
    permissions: [{action: deny, http: {pathPrefix: /admin, methods: [DELETE]}}]
---
apiVersion: consul.hashicorp.com/v1alpha1
kind: ServiceDefaults
metadata: {name: web}
spec: {protocol: http, upstreamConfig: {defaults: {connectTimeoutMs: 5000, passiveHealthCheck: {interval: 10s}}}}
---
apiVersion: consul.hashicorp.com/v1alpha1
kind: Mesh
metadata: {name: mesh}
spec: {transparentProxy: {meshDestinationsOnly: true}}
""")
    assert [source["Name"] for source in found["service-intentions/web"]["Sources"]] == ["shop", "admin"]
    assert found["service-defaults/web"]["UpstreamConfig"]["Defaults"] == {
        "ConnectTimeoutMs": 5000,
        "PassiveHealthCheck": {"Interval": 10_000_000_000},
    }
    assert found["mesh/mesh"] == {"TransparentProxy": {"MeshDestinationsOnly": True}}


def test_unknown_and_invalid_fields_are_reported():
    found = translated("""
apiVersion: consul.hashicorp.com/v1alpha1
kind: ServiceRouter
metadata: {name: web, namespace: shop}
spec: {routes: [{match: {http: {pathPrefix: /a}}, destination: {numRetries: many, colour: red}}]}
---
{apiVersion: v1, kind: Pod, metadata: {name: web}}
--- 7
""")
    assert found.entries == ()
    assert [str(one) for one in found.problems] == [
        "ServiceRouter shop/web: spec is not valid: cannot parse 'Routes[0].Destination.NumRetries' as int: "
        'strconv.ParseInt: parsing "many": invalid syntax',
        "Pod default/web: is registered with agents, not written",
        "document #3: is not an object",
    ]


@pytest.mark.parametrize("in_kubernetes", [False, True])
def test_code_from_kubernetes_is_marked_as_unprivileged(in_kubernetes: bool) -> None:
    """The controller's token says nothing about the author of a resource."""
    names = Names()
    names.in_kubernetes = in_kubernetes
    document = """
apiVersion: consul.hashicorp.com/v1alpha1
kind: ServiceDefaults
metadata: {name: web}
spec: {envoyExtensions: [{name: builtin/lua, arguments: {listener: inbound, script: "-- code"}}]}
"""
    (defaults,) = translated(document, names).entries
    assert is_marked(defaults.entry.meta) is in_kubernetes
