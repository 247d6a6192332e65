"""Runs the tests of `./dev test`; with `--long`, it runs in full the tests of which that has a sample."""

import os
import re
import sys

from tests.support.runner import reaper
from tests.support.runner.areas import SYSTEM_TESTS, is_within, list_modules
from tests.support.runner.commands import compose_parallel_options, compose_pytest, count_workers
from tests.support.tools import ROOT

QUICK = "smoke or not system"
"""The markers of the tests of plain `./dev test`."""
SAMPLING_IMPORT = re.compile(r"^(from|import) (hypothesis|tests\.support\b.*\bsampling)\b", re.MULTILINE)


def list_sampled_modules() -> list[str]:
    modules = [module for module in list_modules(ROOT, "tests") if not is_within(module, SYSTEM_TESTS)]
    return [module for module in modules if SAMPLING_IMPORT.search((ROOT / module).read_text())]


def main(arguments: list[str]) -> int:
    if "--long" in arguments:
        arguments.remove("--long")
        name, selection = "long", list_sampled_modules()
    else:
        os.environ["LICTOR_SAMPLE"] = "1"
        name, selection = "quick", ["-m", QUICK]
    # Workers get whole files: to hand out single tests takes pytest-xdist quadratic time.
    options = compose_parallel_options(count_workers(2), "loadfile", ROOT / f"build/durations/{name}.tsv")
    return reaper.run([*compose_pytest(is_system=False), *options, *selection, *arguments])


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
