"""A new version needs its own number: pip skips a wheel whose version is already installed."""

import pytest

from agent.config.version import VERSION
from tests.system.upgrade.releases import RELEASES
from tests.system.upgrade.state import STATES

pytestmark = pytest.mark.smoke


def _numbers(version: str) -> tuple[int, ...]:
    return tuple(map(int, version.split(".")))


def test_the_version_is_newer_than_all_releases() -> None:
    assert _numbers(VERSION) > max(map(_numbers, RELEASES.values()))


def test_each_release_has_its_stored_state() -> None:
    stored = {path.name.partition(".")[0] for path in STATES.iterdir()}
    assert [version for commit, version in RELEASES.items() if commit not in stored] == ["0.6.0"], "it stores as 0.5.0"
