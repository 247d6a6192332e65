"""Version constraints, and how invalid extensions are reported."""

import pytest

from mesh.extensions.access_logging import MAX_DEPTH
from mesh.extensions.rules import check_extensions, version_matches
from model.errors import RpcError
from model.structs.catalog import EnvoyExtension


@pytest.mark.parametrize(
    ("constraints", "version", "allowed"),
    [
        ("", "1.16.4", True),
        *((text, "1.16.4", True) for text in (">= 1.16.0", "~> 1.16", "~>1.16.1", "=1.16.4", "1.16.4", "> 1, < 2")),
        *((text, "1.16.4", False) for text in ("< 1.16.4", "~> 1.15.9", "!= 1.16.4", ">= 1.17", "> 1, < 1.16")),
        ("~> 1", "2.0", True),
        (">= 1.24.0", "1.40.0/Clean", True),
    ],
)
def test_constraints_match_the_expected_versions(constraints: str, version: str, allowed: bool) -> None:
    assert version_matches(constraints, version) is allowed


def test_every_problem_is_reported() -> None:
    patch = {"op": "move", "path": "", "resource_filter": {"resource_type": "secret"}}
    extensions = [
        EnvoyExtension(name="builtin/property-override", arguments={"patches": [patch]}),
        EnvoyExtension(name="builtin/lua", arguments={"script": {"not": "a text"}}),
    ]
    with pytest.raises(RpcError) as caught:
        check_extensions(extensions)
    text = caught.value.text
    assert text.startswith("2 errors occurred:") and 'invalid Op "move"' in text and 'ResourceType "secret"' in text
    assert "EnvoyExtensions[1][builtin/lua]" in text


def test_our_own_extensions_are_checked() -> None:
    extensions = [
        EnvoyExtension(name="lictor/fault", arguments={"Percent": 200}),
        EnvoyExtension(name="lictor/rate-limit", arguments={"Requests": 5, "Burst": 2, "Per": "1ms"}),
        EnvoyExtension(name="lictor/mirror"),
        EnvoyExtension(name="lictor/tracing"),
        EnvoyExtension(name="lictor/tracing", arguments={"Zipkin": "http://collector"}),
    ]
    with pytest.raises(RpcError) as caught:
        check_extensions(extensions)
    problems = ("not 200", "Delay or Status is required", "at least 50ms", "Burst must", "Service is required")
    for problem in (*problems, "exactly one of OpenTelemetry and Zipkin", '"http://collector" is not a host:port'):
        assert problem in caught.value.text


@pytest.mark.parametrize(
    ("origin", "credentials", "fits"),
    [
        ("*", False, True),
        ("*", True, False),
        ("/.*/", True, False),
        ("/https://.*/", True, False),
        ("/https://[a-z]+[.]shop[.]example/", True, True),
        ("https://shop.example", True, True),
    ],
)
def test_cors_credentials_require_explicit_origins(origin: str, credentials: bool, fits: bool) -> None:
    arguments = {"Origins": ["https://a.example", origin], "Credentials": credentials}
    try:
        check_extensions([EnvoyExtension(name="lictor/cors", arguments=arguments)])
        text = ""
    except RpcError as error:
        text = error.text
    assert (text == "") is fits and ("Credentials needs Origins that name sites" in text) is not fits


def test_access_logs_that_envoy_would_reject_are_rejected() -> None:
    deep: list[object] = []
    for _ in range(MAX_DEPTH):
        deep = [deep]
    service = {"Target": {"URI": "collector:4317"}}
    retries = {"NumRetries": -1, "RetryBackOff": {"BaseInterval": "11s"}}
    config = {"GrpcService": service, "RetryPolicy": retries, "BufferFlushInterval": "-1s", "Body": deep}
    wrong = {"ProxyType": "api-gateway", "ListenerType": "both", "Config": config}
    with pytest.raises(RpcError) as raised:
        check_extensions([EnvoyExtension(name="builtin/otel-access-logging", arguments=wrong)])
    for problem in (
        'unsupported ProxyType "api-gateway"',
        'unsupported ListenerType "both"',
        'invalid host for Target.URI "collector:4317"',
        "BaseInterval must be above 0",
        "RetryPolicy.NumRetries must be from 0",
        "BufferFlushInterval must not be negative",
        "Config.Body has more than 20 levels",
    ):
        assert problem in raised.value.text
    with pytest.raises(RpcError, match="GrpcService is required"):
        check_extensions([EnvoyExtension(name="builtin/otel-access-logging")])
