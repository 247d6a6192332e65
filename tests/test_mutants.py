"""The simulation's mutants quote the source, and the simulation does not run for every change."""

import pytest

from tests.system.simulation.mutants import MUTANTS


@pytest.mark.parametrize("name", MUTANTS)
def test_a_mutant_fits_the_source(name):
    mutant = MUTANTS[name]
    original = mutant.function.__code__
    with mutant.apply():
        assert mutant.function.__code__ is not original
