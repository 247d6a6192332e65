"""An authorization for a route of a Server opens only the requests that belong to that route."""

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from mesh.envoy.policies.access import access_rules
from mesh.policies.authorization import Authorization
from mesh.policies.rules import compile_policies
from tests.mesh.documents.translations import translated
from tests.mesh.envoy import rbac_model

REDIRECT = "rules: [{}, {matches: [{path: {value: /old}}], filters: [{type: RequestRedirect}]}]"
QUERY = "rules: [{matches: [{queryParams: [{name: as, value: root, type: %s}]}]}]"


def document(kind: str, name: str, spec: str) -> str:
    return f"---\n{{apiVersion: policy.linkerd.io/v1, kind: {kind}, metadata: {{name: {name}}}, spec: {{{spec}}}}}\n"


@pytest.mark.parametrize(
    ("target", "routes", "allowed", "denied"),
    [
        ("HTTPRoute", ["hostnames: [a.b, '*.c']"], "a.b/ A.b.:80/ x.y.c/", "x.a.b/ a.b.x/ axb/ c/"),
        ("Server", ["hostnames: [a.b]"], "a.b/", "x.b/"),
        ("HTTPRoute", ["hostnames: ['*.b']", "hostnames: [a.b, '*.c.b']"], "x.b/ c.b/", "a.b:80/ x.c.b/"),
        ("HTTPRoute", ["rules: [{matches: [{path: {value: /p}}]}]", "hostnames: [a.b]"], "x/p", "a.b/p"),
        ("HTTPRoute", [REDIRECT], "a/new", "a/old"),
        ("Server", [REDIRECT], "a/new", "a/old"),
        ("HTTPRoute", ["", QUERY % "Exact"], "a/?as=b%6Fb", "a/?as=root a/?%61s=r%6F%6ft"),
        ("HTTPRoute", ["", QUERY % "RegularExpression"], "a/?as=bob", "a/?as=root a/?as=r%6Fot"),
    ],
)
def test_only_the_requests_of_a_route_are_allowed(target: str, routes: list[str], allowed: str, denied: str) -> None:
    text = document("Server", "n0", "podSelector: {matchLabels: {app: web}}, port: 80")
    text += document(
        "AuthorizationPolicy", "a", f"targetRef: {{kind: {target}, name: n0}}, requiredAuthenticationRefs: []"
    )
    for number, spec in enumerate(routes):
        text += document("HTTPRoute", f"n{number}", f"parentRefs: [{{kind: Server, name: n0}}], {spec}")
    entries = [item.entry for item in translated(text).entries if item.key.kind == "workload-policy"]
    rules = access_rules(Authorization("web", "own", policies=compile_policies(entries, {}), port=80), http=True)

    def passes(url: str) -> bool:
        host, _, path = url.partition("/")
        headers = {":method": "GET", ":authority": host, ":path": f"/{path}"}
        return rbac_model.is_allowed(rules, rbac_model.Attributes("", headers, {}))

    assert list(filter(passes, f"{allowed} {denied}".split())) == allowed.split()
