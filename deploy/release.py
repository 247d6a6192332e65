"""Builds the packages of a release: `./dev release [FOLDER]` puts them into `dist/`.

With `--check`, it also builds them a second time and compares the bytes, builds the documentation's site, and installs
and uses the result in the tests of packages, which find it through LICTOR_RELEASE.
"""

import argparse
import contextlib
import hashlib
import os
import re
import signal
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path
from types import FrameType

from agent.config.version import VERSION
from deploy import deb, site, wheel

STOP_TIMEOUT = 30.0
"""Seconds that an interrupted check gets to stop the agents and browsers that it has started."""


def main() -> int:
    """Build, and check if asked to; returns the exit code."""
    parser = argparse.ArgumentParser(prog="./dev release", description=__doc__)
    parser.add_argument("folder", type=Path, nargs="?", default=Path("dist"))
    parser.add_argument("--check", action="store_true", help="compare, build the documentation, install and test")
    default_pythons = ",".join(deb.PYTHONS)
    parser.add_argument(
        "--pythons", default=default_pythons, help=f"for which the Debian packages are ({default_pythons})"
    )
    arguments = parser.parse_args()
    directory = arguments.folder.resolve()
    if directory.exists() and any(directory.iterdir()):
        return _fail(f"{directory} is not empty")
    signal.signal(signal.SIGTERM, _exit)
    changelog = (wheel.ROOT / "CHANGELOG.md").read_text()
    if not re.search(rf"^## \[{re.escape(VERSION)}\]", changelog, re.MULTILINE):
        print(f"note: CHANGELOG.md has no section {VERSION} yet; name it when this becomes the release")
    # Use one timestamp for all packages, even if something is committed meanwhile.
    os.environ["SOURCE_DATE_EPOCH"] = str(wheel.source_date())
    print(f"building packages into {directory} ...", flush=True)
    with tempfile.TemporaryDirectory() as temporary:
        directories = [directory, Path(temporary)] if arguments.check else [directory]
        wheels = [wheel.build(target) for target in directories]
        packages = deb.build(wheels[0][0], directories, arguments.pythons.split(","))
        builds = [[*built, *debs] for built, debs in zip(wheels, packages, strict=True)]
        for file, *others in zip(*builds, strict=True):
            if any(file.read_bytes() != other.read_bytes() for other in others):
                return _fail(f"{file.name} differs when it is built again")
    sums = "".join(f"{hashlib.sha256(path.read_bytes()).hexdigest()}  {path.name}\n" for path in sorted(builds[0]))
    (directory / "SHA256SUMS").write_text(sums)
    code = _check(directory) if arguments.check else 0
    print(sums, end="")
    return code


def _check(directory: Path) -> int:
    """Build the site next to the packages, and run the package tests; returns their exit code."""
    print("the documentation's site, with new pictures of the UI ...", flush=True)
    with tempfile.TemporaryDirectory() as pictures:
        code = run_interruptible([sys.executable, "-m", "tests.system.ui.screenshots", pictures])
        if code:
            return code
        site.build(directory / "site", Path(pictures))
    print("installing and using what was built ...", flush=True)
    tests = ["./dev", "test", "--system", "deploy", "upgrade"]
    return run_interruptible(tests, {"LICTOR_RELEASE": str(directory)})


def run_interruptible(command: list[str], environment: Mapping[str, str] | None = None) -> int:
    """Run a command; returns its exit code. If this process is interrupted, its descendants are stopped, too."""
    process = subprocess.Popen(
        command, cwd=wheel.ROOT, env={**os.environ, **(environment or {})}, start_new_session=True
    )
    try:
        return process.wait()
    except BaseException:
        # An interrupt lets tests stop their agents; whatever remains in the group is then killed.
        with contextlib.suppress(ProcessLookupError, subprocess.TimeoutExpired):
            os.killpg(process.pid, signal.SIGINT)
            process.wait(STOP_TIMEOUT)
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
        raise


def _exit(signum: int, frame: FrameType | None) -> None:
    raise SystemExit(128 + signum)


def _fail(message: str) -> int:
    print(message, file=sys.stderr)
    return 1


if __name__ == "__main__":
    sys.exit(main())
