"""Where tools are required, a registry's failure fails a test; only a refusal that the test expects skips it."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.system.clients import fetch

pytestmark = pytest.mark.filterwarnings("ignore::tests.support.runner.retries.Retry")


@pytest.mark.parametrize(
    ("status", "may_be_refused", "outcome"),
    [
        ("403 Forbidden", True, pytest.skip.Exception),
        ("403 Forbidden", False, pytest.fail.Exception),
        ("502 Bad Gateway", True, pytest.fail.Exception),
    ],
)
def test_only_an_expected_refusal_skips(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, status: str, may_be_refused: bool, outcome: type[BaseException]
) -> None:
    monkeypatch.setenv("LICTOR_TOOLS_REQUIRED", "1")
    monkeypatch.setattr(fetch, "ATTEMPTS", 1)
    command = ("sh", "-c", f"echo 'a.test/m@v1.0.0: reading https://proxy.test/m.zip: {status}'; exit 1")
    with pytest.raises((pytest.skip.Exception, pytest.fail.Exception), match=f"a.test/m@v1.0.0.*{status}") as raised:
        fetch.fetch(command, tmp_path, may_be_refused=may_be_refused)
    assert raised.type is outcome


def test_an_attempt_that_hangs_is_repeated(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LICTOR_TOOLS_REQUIRED", "1")
    monkeypatch.setattr(fetch, "FIRST_TIMEOUT", 0.3)
    monkeypatch.setattr(fetch, "PAUSE", 0)
    fetch.fetch(("sh", "-c", "if mkdir tried; then exec sleep 1000; fi; touch fetched"), tmp_path)
    assert (tmp_path / "fetched").exists()
