"""Runs pytest with lictor installed from its wheel: `python -m tests.support.runner.wheel [ARGUMENT ...]`.

The wheel gets an environment inside the calling one, whose libraries it borrows by a `.pth` file. Python reads no
further `.pth` files there, so the editable installation stays out of reach.
"""

import fcntl
import os
import shlex
import subprocess
import sys
import sysconfig
import tempfile
import venv
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
FROM_WHEEL = "LICTOR_TESTS_FROM_WHEEL"
"""The environment variable that is set in such a run."""


def install(environment: Path) -> Path:
    """Build the wheel, and install it unless the environment has the same one. Returns its `site-packages`."""
    packages = Path(sysconfig.get_path("purelib", "venv", {"base": environment}))
    installed = environment / "wheel"
    with tempfile.TemporaryDirectory() as folder:
        build = [sys.executable, "-m", "hatchling", "build", "--target=wheel", f"--directory={folder}"]
        built = subprocess.run(build, cwd=ROOT, capture_output=True, text=True, check=False)
        if built.returncode:
            sys.exit(f"cannot build the wheel:\n{built.stderr}")
        (wheel,) = Path(folder).glob("*.whl")
        content = os.fsencode(environment) + wheel.read_bytes()  # An environment cannot be moved.
        if installed.exists() and installed.read_bytes() == content:
            return packages
        venv.create(environment, clear=True, symlinks=True)
        pip = [sys.executable, "-m", "pip", f"--python={environment}/bin/python", "--disable-pip-version-check"]
        subprocess.run([*pip, "install", "--quiet", "--no-deps", "--no-index", wheel], check=True)
    (packages / "libraries.pth").write_text(sysconfig.get_path("purelib"))
    if (envoy := Path(sys.executable).with_name("envoy")).exists():
        (environment / "bin/envoy").symlink_to(envoy)
    installed.write_bytes(content)
    return packages


def main(arguments: list[str]) -> None:
    """Become pytest. The tests import the installed modules, too, and only themselves from the checkout."""
    environment = Path(sys.prefix, "installed")
    with environment.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        packages = install(environment)
    path = shlex.join(map(str, (packages, packages / "lictor", ROOT)))
    command = [f"{environment}/bin/python", "-P", "-m", "pytest", f"--override-ini=pythonpath={path}", *arguments]
    os.execve(command[0], command, {**os.environ, FROM_WHEEL: "1"})


if __name__ == "__main__":
    main(sys.argv[1:])
