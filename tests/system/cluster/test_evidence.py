"""Each check of the witnesses' evidence detects its kind of wrong answer."""

import dataclasses
from typing import Any

import pytest

from tests.system.cluster.evidence import Evidence, Expiry, Sighting

pytestmark = pytest.mark.smoke

RIGHT = Evidence(
    requested={1: 0.0, 2: 10.0},
    acknowledged=[(1.0, 1), (11.0, 2)],
    wins=[("version", 5), ("entry", 5)],
    sightings=[Sighting("keys", 1, 13.0, 14.0, 3.0, 5), Sighting("keys", 2, 9.0, 10.5, 0.0, 6)],
    tenures=[(3.0, 4.0), (1.0, 3.0)],
    expiries=[Expiry(1.0, 1.0, 2.0)],
)
WRONG: dict[str, dict[str, Any]] = {
    "same index won": {"wins": [("version", 5), ("version", 5)]},
    "two holders": {"tenures": [(1.0, 3.0), (2.9, 4.0)]},
    "expired early": {"expiries": [Expiry(1.0, 1.0, 1.9)]},
    "part is missing": {"sightings": [Sighting("DNS", None, 1.0, 2.0)]},
    "invented": {"sightings": [Sighting("keys", 2, 1.0, 2.0)]},
    "older than allowed": {"sightings": [Sighting("keys", 1, 14.1, 15.0, 3.0)]},
    "did not rise": {"sightings": [Sighting("keys", 1, 1.0, 2.0, index=5), Sighting("keys", 2, 11.0, 12.0, index=5)]},
}


def test_right_answers_pass() -> None:
    assert RIGHT.check()["responses with a version"] == 2


@pytest.mark.parametrize("complaint", WRONG)
def test_a_wrong_answer_is_noticed(complaint: str) -> None:
    with pytest.raises(AssertionError, match=complaint):
        dataclasses.replace(RIGHT, **WRONG[complaint]).check()
