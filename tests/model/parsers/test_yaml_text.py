"""YAML as configuration has it."""

import pytest

from model.parsers.yaml_text import YamlError, parse_yaml


def test_values_keep_their_line_numbers():
    first, second = parse_yaml("""# comment
kind: A
spec:
  list:
  - {a: 1, b: "1"}
  - on
  text: |
    two
    lines
---
---
other: {x: 1.5, y: yes, z: 0x10, n: ~, t: true, v: 12:30, d: 2020-01-01}
""")
    assert first.value == {"kind": "A", "spec": {"list": [{"a": 1, "b": "1"}, "on"], "text": "two\nlines\n"}}
    assert (first.line_of("spec.list[0].b"), first.line_of("spec.list[1].c.d"), first.line_of("gone")) == (5, 6, 2)
    assert second.value == {
        "other": {"x": 1.5, "y": "yes", "z": 16, "n": None, "t": True, "v": "12:30", "d": "2020-01-01"}
    }
    assert second.line_of("other.x") == 12


def test_anchors_and_merge_keys_are_resolved():
    (found,) = parse_yaml("base: &a {x: 1, y: 2}\none: {<<: *a, y: 3}\ntwo: *a\n")
    assert found.value["one"] == {"x": 1, "y": 3}
    assert found.value["two"] == {"x": 1, "y": 2}


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("a: 1\nb: [", "line 3, column 1"),
        ("a: 1\na: 2\n", "line 2, column 1: the key 'a' appears twice"),
        ("? [a]\n: 1\n", "line 1, column 3: a key must be a string"),
        ("a: *gone\n", "line 1, column 4"),
        ("a: \x01\n", "not allowed"),
        ("[" * 100 + "]" * 100, "nested too deeply"),
        ("a: &a [*a]\n", "nested too deeply"),
        ("[" * 200_000, "nest"),
        (
            "a: &a [1,1,1,1,1,1,1,1,1]\n"
            + "".join(f"{n}: &{n} [{','.join([f'*{p}'] * 9)}]\n" for p, n in zip("abcdefg", "bcdefgh", strict=True)),
            "more than 200000 values",
        ),
    ],
    ids=["cut", "twice", "key", "alias", "byte", "deep", "loop", "very deep", "laughs"],
)
def test_errors_name_the_problem(text: str, reason: str):
    with pytest.raises(YamlError, match=reason):
        parse_yaml(text)
