"""`./dev test --system`: chooses modules of system tests, runs them, and reports what it left out."""

import argparse
import itertools
import os
import signal
import sys
import textwrap
from collections.abc import Collection, Mapping
from pathlib import PurePosixPath

import pytest

from tests.support.runner import budget, reaper
from tests.support.runner.areas import SYSTEM_TESTS, list_areas, list_modules, select_within
from tests.support.runner.budget import Reason
from tests.support.runner.changes import find_change
from tests.support.runner.commands import compose_parallel_options, compose_pytest, count_workers
from tests.support.runner.history import read_history, write_history
from tests.support.runner.records import RECORDS, UNRECORDED, Result, read_records, read_results, write_records
from tests.support.tools import CACHE, ROOT

HISTORY = CACHE / "system-tests.json"
RELEASE_FOLDERS = (f"{SYSTEM_TESTS}/deploy", f"{SYSTEM_TESTS}/upgrade")
"""`./dev release --check` runs these areas, so the numbered parts lack them."""


class UsageError(Exception):
    """The arguments name something that does not exist, or contradict each other."""


def build_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="./dev test --system",
        usage="%(prog)s [AREA ... | --all | --part N | --budget MINUTES] [OPTION ...] [PYTEST_ARGUMENT ...]",
        description="Runs system tests against the installed wheel. Without arguments: the changed tests, the areas "
        "that changed since the revision in LICTOR_CI_BASE, and others in rotation, as far as the budget allows.",
        epilog=f"Areas: {', '.join(list_areas(ROOT))}.",
        allow_abbrev=False,
    )
    choice = parser.add_mutually_exclusive_group()
    choice.add_argument("--all", action="store_true", help="run all areas")
    choice.add_argument("--part", type=int, metavar="N", help="run the part system-N of .ci/run --all")
    choice.add_argument("--count-parts", action="store_true", help="print the number of those parts")
    choice.add_argument("--budget", type=float, metavar="MINUTES", help=f"default: {budget.BUDGET_MINUTES}")
    parser.add_argument("--plan", action="store_true", help="only print what would run, and for how long")
    parser.add_argument("--record", action="store_true", help=f"store the modules' durations in {RECORDS}")
    parser.add_argument("--editable", action="store_true", help="test the checkout instead of the wheel")
    return parser


def dispatch(options: argparse.Namespace, arguments: list[str]) -> int:
    """Do what the command line asks for, and return the exit code. Raises UsageError."""
    names = list(itertools.takewhile(lambda argument: not argument.startswith("-"), arguments))
    pytest_options = arguments[len(names) :]
    paths = [resolve_path(name) for name in names]
    if names and (options.all or options.part is not None):
        raise UsageError("--all and --part take no areas or paths")
    if arguments and options.budget is not None:
        raise UsageError("--budget takes no areas, paths or arguments for pytest")
    if (options.record or options.plan) and pytest_options:
        raise UsageError(f"unknown option {pytest_options[0]}: --record and --plan take no arguments for pytest")

    if options.count_parts:
        print(len(list_parts()))
        return 0
    has_areas = paths != names
    if options.all:
        modules = list_modules(ROOT)
    elif options.part is not None:
        modules = select_part(options.part)
    elif not arguments:
        return run_within_budget(options)
    elif has_areas or options.record or options.plan:
        modules = select_modules(paths)
    else:
        return reaper.run([*compose_pytest(is_system=True, is_editable=options.editable), *arguments])
    print_modules("To run", modules)
    print_estimate(modules)
    if options.plan:
        return 0
    code, _ = run_modules(modules, options, pytest_options)
    return code


def resolve_path(name: str) -> str:
    """Return the folder of an area, or a path as it is."""
    areas = list_areas(ROOT)
    if name.rstrip("/") in areas:
        return f"{SYSTEM_TESTS}/{name}"
    if not (ROOT / name.partition("::")[0]).exists():
        raise UsageError(f"{name} is neither an area nor a path. The areas are: {', '.join(areas)}")
    return name


def select_modules(paths: list[str]) -> list[str]:
    modules = list_modules(ROOT)
    paths = [os.path.relpath(ROOT / path, ROOT) for path in paths]
    if not paths or not all(select_within(modules, [path]) for path in paths):
        raise UsageError(f"name areas, or whole modules in {SYSTEM_TESTS}, before any arguments for pytest")
    return select_within(modules, paths)


def list_parts() -> list[list[str]]:
    modules = list_modules(ROOT)
    in_release = select_within(modules, RELEASE_FOLDERS)
    return budget.divide([module for module in modules if module not in in_release], read_records(ROOT))


def select_part(number: int) -> list[str]:
    parts = list_parts()
    if not 1 <= number <= len(parts):
        raise UsageError(f"--part: must be between 1 and {len(parts)}")
    return parts[number - 1]


def run_within_budget(options: argparse.Namespace) -> int:
    minutes = budget.BUDGET_MINUTES if options.budget is None else options.budget
    if not minutes > 0:
        raise UsageError("--budget: must be positive")
    history = read_history(HISTORY)
    try:
        change = find_change(ROOT, os.environ.get("LICTOR_CI_BASE", ""), history.passed_commit)
    except ValueError as error:
        raise UsageError(f"LICTOR_CI_BASE: {error}") from None
    rotation = budget.order_rotation(list_modules(ROOT), history.last_runs, change.head)
    changed_files = change.files | history.postponed
    reasons = budget.rank(rotation, changed_files, history.failed)
    modules = budget.fill_budget(reasons, read_records(ROOT), minutes)

    print(change.description)
    print_by_reason("To run", modules, reasons)
    print_estimate(modules)
    code = 0
    if not options.plan:
        code, results = run_modules(modules, options, [])
        if code:
            history.failed.update(module for module, result in results.items() if "failed" in result.outcomes)
        else:
            history.add_pass(change.head, modules, changed_files.intersection(rotation))
        write_history(HISTORY, history)
    if left_out := reasons.keys() - modules:
        print_by_reason("Left out", left_out, reasons)
        print(f"These exceed the budget of {minutes:g} minutes. `./dev test --system AREA` runs an area whole.")
    return code


def run_modules(
    modules: list[str], options: argparse.Namespace, pytest_options: list[str]
) -> tuple[int, dict[str, Result]]:
    """Return the exit code, and the results of the batches that ran to their end."""
    alone = {module for module in modules if module.startswith(budget.ALONE)}
    batches = (("system", count_workers(budget.WORKERS / budget.CORES), set(modules) - alone), ("alone", 1, alone))
    codes, results = [], {}
    for name, workers, batch in batches:
        if not batch:
            continue
        durations_file = ROOT / f"build/durations/{name}.tsv"
        durations_file.unlink(missing_ok=True)
        command = compose_pytest(is_system=True, is_editable=options.editable)
        command += compose_parallel_options(workers, "loadgroup", durations_file)
        code = reaper.run([*command, *sorted(batch), *pytest_options])
        if code == pytest.ExitCode.NO_TESTS_COLLECTED:  # `-k` may match only in the other batch.
            continue
        if code > pytest.ExitCode.TESTS_FAILED:
            return code, results
        codes.append(code)
        if durations_file.exists():
            results.update(read_results(durations_file))
    review_records(results, options.record)
    return max(codes, default=pytest.ExitCode.NO_TESTS_COLLECTED), results


def review_records(results: Mapping[str, Result], should_store: bool) -> None:
    """Store the durations of the modules that passed, or name those that the budget underestimates."""
    records = read_records(ROOT)
    measured = {
        module: result.record
        for module, result in results.items()
        if "passed" in result.outcomes and "failed" not in result.outcomes
    }
    if should_store:
        write_records(ROOT, records | measured)
        print(f"Recorded {len(measured)} of {len(results)} modules in {RECORDS}.")
        return
    outdated = [
        module
        for module, record in measured.items()
        if module not in records or record.seconds > 2 * records[module].seconds + UNRECORDED.seconds
    ]
    print_modules("Not recorded, or far slower than recorded (use --record)", outdated)


def print_by_reason(title: str, modules: Collection[str], reasons: Mapping[str, Reason]) -> None:
    for reason in Reason:
        print_modules(f"{title}, {reason.value}", [module for module in modules if reasons[module] is reason])


def print_modules(title: str, modules: Collection[str]) -> None:
    """Print a paragraph for each area; nothing if there are no modules."""
    if modules:
        print(f"{title} ({len(modules)}):")
    paths = sorted(map(PurePosixPath, modules), key=lambda path: (path.parent, path.name))
    for folder, files in itertools.groupby(paths, key=lambda path: path.parent):
        line = f"{folder.relative_to(SYSTEM_TESTS)}: {' '.join(file.name for file in files)}"
        print(textwrap.fill(line, 120, initial_indent="  ", subsequent_indent="      "))


def print_estimate(modules: Collection[str]) -> None:
    minutes = budget.estimate_minutes(modules, read_records(ROOT))
    print(f"By the recorded durations, this takes {minutes:.1f} minutes on {budget.CORES} cores.", flush=True)


def main(arguments: list[str]) -> int:
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # `--plan | head` ends without a traceback.
    parser = build_parser()
    try:
        return dispatch(*parser.parse_known_args(arguments))
    except UsageError as error:
        parser.error(str(error))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
