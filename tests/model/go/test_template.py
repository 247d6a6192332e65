"""Go's templates."""

import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from model.go.template import Dialect, TemplateError, render_template

DATA = {"Name": "web", "Tags": ["a", "b"], "None": []}
DIALECT = Dialect({"join": lambda *words: "+".join(map(str, words))})


@pytest.mark.parametrize(
    ("template", "expected"),
    [
        ('{{ .Name | join "x" (len .Tags) | join -1 }}', "-1+x+2+web"),
        ("{{ range $i, $tag := .Tags }}{{ $i }}{{ $tag }}{{ . }}{{ $.Name }} {{ end }}", "0aaweb 1bbweb "),
        ("{{ range .None }}x{{ else }}empty{{ end }}", "empty"),
        ('{{ if eq .Name "db" }}1{{ else if and .Tags (not .None) }}2{{ else }}3{{ end }}', "2"),
        ('{{ "}}" }}{{ `"\\n` }}{{ "\\"\\n" }}', '}}"\\n"\n'),
        ('a {{- /* an odd " and\n}} */ -}} b {{-3}} c', "ab -3 c"),
        (r'{{ "\x31\u00e9\r" }}', "1é\r"),
        ("{{ if false }}{{ unknown }}{{ end }}{{ true }}", "true"),
    ],
)
def test_templates_are_rendered(template: str, expected: str) -> None:
    assert render_template(template, DATA, DIALECT) == expected


WORDS = ("{{", "}}", "-", " ", "if ", "range ", "else", "end", "(", ")", "|", '"', ".", ".Tags", "$x", ":=", "len", "1")


@given(st.lists(st.sampled_from(WORDS), max_size=30))
def test_any_text_gives_a_result_or_a_template_error(words: list[str]) -> None:
    with contextlib.suppress(TemplateError):
        assert isinstance(render_template("{{" + "".join(words) + "}}", DATA), str)


def test_an_unsupported_block_is_named() -> None:
    with pytest.raises(TemplateError, match='"with" is not supported'):
        render_template("{{ with .Name }}{{ . }}{{ end }}", DATA)
