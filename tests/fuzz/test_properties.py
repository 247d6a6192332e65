"""The property of each parser holds for its seeds and for seeded mutations of them."""

import importlib
import random

import pytest

from tests.fuzz import TARGETS
from tests.support.mutate import wrong_bytes

MUTATIONS = 600


@pytest.mark.parametrize("name", TARGETS)
def test_the_property_holds(name: str) -> None:
    target = importlib.import_module(f"tests.fuzz.{name}")
    chance = random.Random(random.getrandbits(64))
    mutations = [wrong_bytes(chance, chance.choice(target.SEEDS)) for _ in range(MUTATIONS)]
    accepted = 0
    for data in [*target.SEEDS, *mutations]:
        try:
            accepted += target.check(data)
        except Exception as error:
            error.add_note(f"input: {data!r}")
            raise
    assert len(target.SEEDS) < accepted < MUTATIONS, "the mutations must reach both outcomes"
