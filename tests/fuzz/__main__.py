"""`./dev fuzz MINUTES [TARGET ...]`: searches with atheris for inputs that break a property, on one core.

The targets take turns. Their corpora stay in `build/fuzz/`, so the next run goes on from there. A finding does not end
the run: the shortest input for each place of failure is kept in `build/fuzz/TARGET/findings/`, beside its traceback.
An input that takes more than `MAX_SECONDS` or `MAX_MEGABYTES` is a finding, too.
"""

import argparse
import importlib
import re
import shutil
import subprocess
import sys
import time
import traceback
from pathlib import Path

from agent.config.version import PACKAGES
from tests.fuzz import TARGETS
from tests.support.tools import ROOT

OUTPUT = ROOT / "build" / "fuzz"
TURN = 90
"""Seconds for one target before the next."""
MAX_INPUT = 8192
MAX_SECONDS = 5
MAX_MEGABYTES = 1024


def record(error: Exception, data: bytes, findings: Path) -> None:
    """Keep an input if it is the shortest that fails at its line."""
    place = traceback.extract_tb(error.__traceback__)[-1]
    path = findings / f"{type(error).__name__}-{Path(place.filename).stem}-{place.lineno}"
    if not path.exists() or len(data) < path.stat().st_size:
        path.write_bytes(data)
        path.with_suffix(".txt").write_text(f"{data!r}\n{''.join(traceback.format_exception(error))}", errors="replace")


def fuzz(name: str, seconds: int) -> None:
    """Run one target in this process, which libFuzzer then ends."""
    import atheris

    with atheris.instrument_imports(include=[*PACKAGES, "dnslib"]):
        target = importlib.import_module(f"tests.fuzz.{name}")
    corpus, findings = OUTPUT / name / "corpus", OUTPUT / name / "findings"
    for number, seed in enumerate(target.SEEDS):
        (corpus / f"seed-{number}").write_bytes(seed)
    # Coverage does not show what a regular expression looks for.
    words = {word.decode() for seed in target.SEEDS for word in re.findall(rb"[\w-]{2,40}", seed)}
    dictionary = OUTPUT / name / "words"
    dictionary.write_text("".join(f'"{word}"\n' for word in [*sorted(words), "\\x0d\\x0a"]))

    def check(data: bytes) -> None:
        try:
            target.check(data)
        except Exception as error:
            record(error, data, findings)

    options = {
        "max_total_time": seconds,
        "max_len": MAX_INPUT,
        "len_control": 20,
        "dict": dictionary,
        "timeout": MAX_SECONDS,
        "rss_limit_mb": MAX_MEGABYTES,
        "artifact_prefix": f"{findings}/",
        "print_final_stats": 1,
    }
    atheris.Setup([name, str(corpus), *(f"-{option}={value}" for option, value in options.items())], check)
    atheris.Fuzz()


def run_turn(name: str, seconds: int) -> int:
    """Run one target in a process of its own, and return the number of inputs that it tried."""
    log = OUTPUT / name / "log"
    with log.open("w") as output:
        code = f"from tests.fuzz.__main__ import fuzz; fuzz({name!r}, {seconds})"
        subprocess.run([sys.executable, "-c", code], cwd=ROOT, stdout=output, stderr=output, check=False)
    count = re.search(rb"number_of_executed_units: (\d+)", log.read_bytes())
    if count is None:
        sys.exit(f"the target {name} did not run; see {log}")
    return int(count[1])


def main() -> int:
    parser = argparse.ArgumentParser(prog="./dev fuzz", description="Search for inputs that break a parser.")
    parser.add_argument("minutes", type=float, help="for all targets together")
    parser.add_argument("targets", nargs="*", metavar="target", help=f"of {', '.join(TARGETS)}; all by default")
    args = parser.parse_args()
    if unknown := set(args.targets) - set(TARGETS):
        parser.error(f"unknown targets: {', '.join(sorted(unknown))}")
    inputs = dict.fromkeys(args.targets or TARGETS, 0)
    for name in inputs:
        shutil.rmtree(OUTPUT / name / "findings", ignore_errors=True)
        for folder in ("corpus", "findings"):
            (OUTPUT / name / folder).mkdir(parents=True, exist_ok=True)
    end = time.monotonic() + args.minutes * 60
    while (seconds := int(min(TURN, (end - time.monotonic()) / len(inputs)))) > 0:
        for name in inputs:
            inputs[name] += run_turn(name, seconds)
            print(f"{name}: {inputs[name]:,} inputs", flush=True)
    findings = [path for name in inputs for path in (OUTPUT / name / "findings").iterdir() if path.suffix != ".txt"]
    print(*(f"found {path.relative_to(ROOT)}" for path in findings), f"{len(findings)} findings", sep="\n")
    return bool(findings)


if __name__ == "__main__":
    sys.exit(main())
