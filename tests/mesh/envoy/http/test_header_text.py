"""What Envoy reads as a variable in the value of a header, and what it is to leave alone."""

import pytest

from mesh.envoy.http.header_text import escape_header_value


@pytest.mark.parametrize(
    "value",
    [
        "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%:%DOWNSTREAM_REMOTE_PORT%",
        "a %REQ(:path?X-B):10% b",
        "%START_TIME(%s.%3f)%",
        '%UPSTREAM_METADATA(["a", "b"])%',
        "%UPSTREAM_REMOTE_PORT% %RESPONSE_DURATION% %FILTER_STATE(a.b:PLAIN)%",
        "100%%",
    ],
)
def test_envoy_variables_are_preserved(value: str) -> None:
    assert escape_header_value(value) == value


@pytest.mark.parametrize(
    "value", ["100%", "%FOO%", "%REQ(a?b?c)%", "%PROTOCOL:10%", "%ENVIRONMENT(CONSUL_HTTP_TOKEN)%"]
)
def test_everything_else_is_escaped_as_text(value: str) -> None:
    assert escape_header_value(value) == value.replace("%", "%%"), "an Envoy would refuse it, or tell secrets"
