"""Only expressions that Envoy compiles are accepted: it would reject a whole listener for another."""

import pytest

from mesh.extensions.cel import expression_problem


@pytest.mark.parametrize(
    "text",
    [
        "response.code >= 400 || !has(response.code)",
        "xds.cluster_name == 'a' && request.headers['x-b'] in ['c', \"d\"] ? 1 : -2.5",
        "!request.url_path.matches(r'^/(health|ready)\\d*$') && request.duration > duration('1s')",
        "request.path.startsWith('/a')\n|| size(request.host) % 2 == 0",
        " || ".join(["response.code == 404"] * 30),
    ],
)
def test_usual_expressions_are_accepted(text: str) -> None:
    assert expression_problem(text) == ""


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", "is incomplete"),
        ("response.code >=", "is incomplete"),
        ("request.", "is incomplete"),
        ("[1,", "is incomplete"),
        ("response.code = 1", "is not valid at '= 1'"),
        ("request.path request.host", "is not valid at 'request'"),
        ("has(request)", "is not valid at ')'"),
        ("upstream_peer.app", "reads upstream_peer"),
        ("string(response.code)", "calls string()"),
        ("[1].exists(x, x == 1)", "calls exists()"),
        ("request.path.contains('a', 'b')", "is not valid at ','"),
        ("request.path.matches('(')", "invalid regular expression"),
        ("request.path.matches('a{1,200}')", "too large"),
        ("')%%ENVIRONMENT(HOME'", 'must not contain ")%"'),
        ("(" * 400 + "1" + ")" * 400, "nested too deeply"),
        ("+".join("1" * 40), "nested too deeply"),
        ("request" + ".a" * 40, "nested too deeply"),
    ],
)
def test_other_expressions_are_rejected(text: str, reason: str) -> None:
    assert reason in expression_problem(text)
