"""A new version needs its own number: pip skips a wheel whose version is already installed."""

import pytest

from agent.config.version import VERSION
from tests.system.upgrade.releases import RELEASES

pytestmark = pytest.mark.smoke


def _numbers(version: str) -> tuple[int, ...]:
    return tuple(map(int, version.split(".")))


def test_the_version_is_newer_than_all_releases() -> None:
    assert _numbers(VERSION) > max(map(_numbers, RELEASES.values()))
