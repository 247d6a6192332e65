"""Conditions are matched without backtracking, and as by the expressions that Envoy gets."""

import re
from itertools import product

import pytest

from mesh.policies import conditions as keys
from mesh.policies.identities import matches_name, name_patterns


def words(letters: str, longest: int) -> list[str]:
    return ["".join(word) for length in range(longest + 1) for word in product(letters, repeat=length)]


def test_many_wildcards_do_not_backtrack() -> None:
    assert not matches_name(keys.NAMESPACE, "*a" * 30 + "*b*", "a" * 63, "web")
    assert matches_name(keys.NAMESPACE, "*a" * 30 + "*b*", "a" * 62 + "b", "web")


@pytest.mark.parametrize(
    ("attribute", "form"), [(keys.NAMESPACE, "{}"), (keys.SERVICE, "*/{}"), (keys.PRINCIPAL, "cluster.local/ns/{}")]
)
def test_names_match_as_in_envoy(attribute: str, form: str) -> None:
    for value, name in product(map(form.format, words("a.*/", 4)), words("a./", 3)):
        patterns = name_patterns(attribute, value)
        expected = patterns is not None and all(re.fullmatch(pattern, name) for pattern in patterns)
        assert matches_name(attribute, value, name, name) == expected, (value, name)
