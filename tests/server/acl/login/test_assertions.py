"""Assertions on the claims of an introduction token."""

import pytest

from server.acl.login.assertions import require_assertions
from server.acl.login.errors import LoginRefused
from server.acl.login.identity import Identity, JwtFields

WEB = Identity(JwtFields(value={"node_name": "web-1"}), {})
MATCHING = ['value.node_name == "${node}"']


def request(node: str) -> dict[str, str]:
    return {"node": node, "segment": "", "partition": ""}


def test_an_identity_must_satisfy_the_assertions() -> None:
    require_assertions(MATCHING, WEB, request("web-1"))
    require_assertions([], WEB, request("anything"))
    with pytest.raises(LoginRefused, match="do not match"):
        require_assertions(MATCHING, WEB, request("web-2"))


@pytest.mark.parametrize("claim", ["web-1", "Web-1"])
def test_a_node_name_matches_as_it_is_and_in_lower_case(claim: str) -> None:
    require_assertions(MATCHING, Identity(JwtFields(value={"node_name": claim}), {}), request("Web-1"))


def test_a_request_cannot_inject_into_the_filter() -> None:
    with pytest.raises(LoginRefused, match="invalid node"):
        require_assertions(MATCHING, WEB, request('x" or value.node_name != "'))


def test_capitals_do_not_evade_an_assertion_that_excludes_nodes() -> None:
    identity = Identity(JwtFields(list_={"excluded": ["vault"]}), {})
    assertions = ['"${node}" not in list.excluded']
    require_assertions(assertions, identity, request("Web"))
    with pytest.raises(LoginRefused, match="do not match"):
        require_assertions(assertions, identity, request("Vault"))
