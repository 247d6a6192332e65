"""Expressions in HIL templates."""

import pytest

from model.parsers.hil import HilError
from model.parsers.hil_expressions import Evaluator


def evaluate(text: str) -> str:
    return Evaluator(text, {"name": "web", "count": "3"}, {"repeat": lambda number: "x" * number}, 100).evaluate()


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a$b $${name} ${ name }", "a$b ${name} web"),
        ("${10 - 4 - 3} ${2 + 3 * 4} ${(2 + 3) * 4} ${-7 / 2} ${-7 % 2}", "3 14 20 -3 -1"),
        ("${count + 1} ${count == 3} ${3 == count} ${count >= 4}", "4 true true false"),
        ("${true || false && false} ${!(1 < 2)}", "true false"),
        ('${false ? "a" : name == "web" ? "${repeat(count)}}" : "c"}', "xxx}"),
        (r'${"a\"b\\"}', 'a"b\\'),
    ],
)
def test_an_expression_has_its_value(text: str, expected: str) -> None:
    assert evaluate(text) == expected


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("${1 / 0}", "division by zero"),
        ("${9223372036854775808}", "is not an integer"),
        ("${" + "9" * 5000 + "}", "expected a value"),
        ("${name * 1.5}", "'web' is not a number"),
        ("${name + 1}", "'web' is not an integer"),
        ("${name ? 1 : 2}", "'web' is not a boolean"),
        ("${other}", "found 'other'"),
        ("${name", "expected '}'"),
        ('${"a', "unterminated string"),
        ("${" + "(" * 1000, "nested expressions"),
        ("${" + '1||1&&1==1<1+1*"${' * 1000, "nested expressions"),
        ("${repeat(60)}${repeat(60)}", "longer than 100 characters"),
    ],
    ids=lambda value: value[:30],
)
def test_an_invalid_expression_is_rejected(text: str, reason: str) -> None:
    with pytest.raises(HilError, match=reason):
        evaluate(text)
