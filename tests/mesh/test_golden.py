"""Documents and entries have the effects that the golden files record."""

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from tests.mesh.recorder import GOLDEN, record
from tests.support.sampling import sample

CASES = sorted(str(path.relative_to(GOLDEN).with_suffix("")) for path in GOLDEN.rglob("*.yaml"))


@pytest.mark.parametrize("case", sample(CASES))
async def test_a_case_has_its_recorded_effects(case):
    expected = (GOLDEN / f"{case}.golden").read_text()
    recorded = await record((GOLDEN / f"{case}.yaml").read_text())
    assert recorded.splitlines() == expected.splitlines(), "if that is meant, run python -m tests.mesh.recorder"


def test_every_golden_file_has_its_case():
    assert sorted(str(path.relative_to(GOLDEN).with_suffix("")) for path in GOLDEN.rglob("*.golden")) == CASES
