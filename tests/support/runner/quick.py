"""Runs the tests of `./dev test`; with `--long`, the long tests, of which that has at most a sample."""

import os
import re
import sys

from tests.support.runner import reaper
from tests.support.runner.areas import SYSTEM_TESTS, is_within, list_modules
from tests.support.runner.commands import compose_parallel_options, compose_pytest, count_workers
from tests.support.tools import ROOT

QUICK = "(smoke or not system) and not long"
"""The markers of the tests of plain `./dev test`."""
SAMPLING_IMPORT = re.compile(r"^(from|import) (hypothesis|tests\.support\b.*\bsampling)\b", re.MULTILINE)


def has_long_tests(module: str) -> bool:
    text = (ROOT / module).read_text()
    is_sampled = bool(SAMPLING_IMPORT.search(text)) and not is_within(module, SYSTEM_TESTS)
    return is_sampled or "mark.long" in text


def main(arguments: list[str]) -> int:
    if "--long" in arguments:
        arguments.remove("--long")
        name, selection = "long", ["-m", "long or not system", *filter(has_long_tests, list_modules(ROOT, "tests"))]
    else:
        os.environ["LICTOR_SAMPLE"] = "1"
        name, selection = "quick", ["-m", QUICK]
    # Workers get whole files: to hand out single tests takes pytest-xdist quadratic time.
    options = compose_parallel_options(count_workers(2), "loadfile", ROOT / f"build/durations/{name}.tsv")
    return reaper.run([*compose_pytest(is_system=False), *options, *selection, *arguments])


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
