"""The arguments of `troubleshoot`."""

import pytest

from agent.cli.run import run


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        (["proxy"], "-upstream-envoy-id OR -upstream-ip is required"),
        (["proxy", "-upstream-ip=x"], "'x' is not an IP address"),
        (["upstreams", "-envoy-admin-endpoint=x"], "must be address:port"),
        (["ports"], "-host or the environment variable CONSUL_HTTP_ADDR is required"),
        (["ports", "-host=127.0.0.1", "-ports=1,x"], "'x' is not a port"),
    ],
)
def test_invalid_arguments_are_rejected(
    words: list[str], reason: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("CONSUL_HTTP_ADDR", raising=False)
    assert run(["troubleshoot", *words]) == 1
    assert reason in capsys.readouterr().err
