"""Builds the Debian packages `lictor` and `lictor-envoy` with dpkg-deb.

Everything except Python itself is bundled in a virtual environment under /usr/lib/lictor, so that an
installation fetches nothing. One package serves several versions of Python: wheels differ between them only in compiled
modules, whose names include the version. See docs/decisions/packaging.md.
"""

import gzip
import hashlib
import os
import subprocess
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from agent.config.version import VERSION
from deploy.dependencies import fetch, install_pip, list_required
from deploy.wheel import ROOT, source_date

PYTHONS = ("3.11", "3.12", "3.13", "3.14", "3.15")
"""The Python versions for which the lock files have wheels."""
INSTALL_DIRECTORY = "usr/lib/lictor"
_TEMPLATES = ROOT / "deploy" / "debian"


def build(wheel: Path, directories: Iterable[Path], pythons: Sequence[str] = PYTHONS) -> Iterator[list[Path]]:
    """Fetch the dependencies once, and build both packages into each of the directories; yields their paths."""
    with tempfile.TemporaryDirectory() as temporary:
        trees = [Path(temporary, python) for python in pythons]
        pip_directory = Path(temporary, "pip")
        install_pip(pip_directory)
        # Most of the time is spent in pip's index search, which uses one core per Python version.
        with ThreadPoolExecutor(os.cpu_count() or 1) as executor:
            list(executor.map(partial(fetch, wheel, pip_directory), trees, pythons))
        for directory in directories:
            yield [build_lictor(trees, directory, pythons), build_lictor_envoy(trees, directory)]


def build_lictor(trees: Iterable[Path], directory: Path, pythons: Sequence[str], compression: str = "zstd") -> Path:
    """Build `lictor` from directories that hold it and its dependencies, one per Python version."""
    with tempfile.TemporaryDirectory() as temporary:
        root = Path(temporary, "root")
        home = root / INSTALL_DIRECTORY
        for tree in trees:
            _merge_packages(tree, home / "packages", "")
        _create_virtualenv(home, pythons)
        _install_shared_files(home / "packages", root)
        _write_file(root / "etc/lictor.d/lictor.hcl", (_TEMPLATES / "lictor.hcl").read_bytes())
        _write_file(root / "usr/lib/systemd/system/lictor.service", (ROOT / "deploy/lictor.service").read_bytes())
        _write_documents(root, "lictor")
        _write_file(root / "usr/share/doc/lictor/examples/single.hcl", (_TEMPLATES / "single.hcl").read_bytes())
        keys = gzip.compress((ROOT / "docs/configuration.md").read_bytes(), mtime=0)
        _write_file(root / "usr/share/doc/lictor/configuration.md.gz", keys)
        # The upper bound stays: a newer Python would find none of the compiled modules, and the agent would not start.
        first, last = pythons[0], pythons[-1].split(".")
        depends = f"python3 (>= {first}), python3 (<< 3.{int(last[1]) + 1}), libc6 (>= 2.34), passwd"
        _write_control(root, "lictor", depends, "drop-in Consul with a service mesh", _ABOUT)
        _write_file(root / "DEBIAN/conffiles", b"/etc/lictor.d/lictor.hcl\n")
        triggers = "interest-noawait /usr/bin/python3\ninterest-noawait /" + INSTALL_DIRECTORY + "/packages\n"
        _write_file(root / "DEBIAN/triggers", triggers.encode())
        for script in ("postinst", "prerm", "postrm"):
            _write_file(root / "DEBIAN" / script, (_TEMPLATES / script).read_bytes(), 0o755)
        return _pack(root, directory, "lictor", compression)


def build_lictor_envoy(trees: Iterable[Path], directory: Path, compression: str = "zstd") -> Path:
    """Build `lictor-envoy`: what the extra `envoy` adds to `lictor`."""
    with tempfile.TemporaryDirectory() as temporary:
        root = Path(temporary, "root")
        for tree in trees:
            _merge_packages(tree, root / INSTALL_DIRECTORY / "packages", "envoy")
            # It is a script whose shebang names the builder's interpreter.
            _, script = (tree / "bin/envoy").read_text().split("\n", 1)
            _write_file(
                root / INSTALL_DIRECTORY / "bin/envoy", f"#!/{INSTALL_DIRECTORY}/bin/python3\n{script}".encode(), 0o755
            )
        unit = "lictor-envoy@.service"
        _write_file(root / "usr/lib/systemd/system" / unit, (ROOT / "deploy" / unit).read_bytes())
        helper = "copy-credentials"
        _write_file(root / INSTALL_DIRECTORY / "bin" / helper, (_TEMPLATES / helper).read_bytes(), 0o755)
        _write_documents(root, "lictor-envoy")
        _write_control(
            root, "lictor-envoy", f"lictor (= {VERSION})", "Envoy as the proxy of lictor's services", _ABOUT_ENVOY
        )
        _write_file(root / "DEBIAN/prerm", (_TEMPLATES / "prerm").read_bytes(), 0o755)
        _write_file(root / "DEBIAN/postinst", (_TEMPLATES / "postinst-envoy").read_bytes(), 0o755)
        return _pack(root, directory, "lictor-envoy", compression)


_ABOUT = """\
 Services register, health checks watch them, and everybody finds them by DNS
 or HTTP. Keys, locks and sessions are replicated through Raft. Proxies beside
 the services speak mutual TLS and enforce who may call whom. Clients,
 configuration files and habits of Consul 1.16 go on working.
"""
_ABOUT_ENVOY = """\
 With it, proxies carry HTTP and gRPC, with routes, canaries, retries and rules
 for single paths. The small proxy that lictor itself has carries TCP.
"""


def _merge_packages(tree: Path, packages: Path, extra: str) -> None:
    """Add what lictor needs (only what the extra adds, if one is named) to the packages of other Pythons."""
    base_packages = {package.name for package in list_required(tree)} if extra else set()
    for distribution in list_required(tree, extra):
        if distribution.name in base_packages:
            continue
        for file in distribution.files or ():
            source = Path(str(distribution.locate_file(file)))
            # Skip pip's own records, and commands: lictor's is installed elsewhere.
            if ".." in file.parts or file.name in ("RECORD", "INSTALLER", "REQUESTED", "direct_url.json", "WHEEL"):
                continue
            if file.suffix == ".pyc" or not source.is_file():
                continue
            target = packages / file
            data = source.read_bytes()
            if target.exists() and target.read_bytes() != data:
                if file.parent.name != "sboms":
                    raise ValueError(f"{file} differs between versions of Python")
                # A bill of materials describes one build of a compiled module, and the package has each build.
                target = target.with_name(f"python{tree.name}-{file.name}")
            _write_file(target, data, 0o755 if source.stat().st_mode & 0o100 else 0o644)


def _create_virtualenv(home: Path, pythons: Iterable[str]) -> None:
    """Make a directory a virtual environment: with a link to the interpreter, `pyvenv.cfg`, and packages."""
    _write_file(home / "pyvenv.cfg", b"home = /usr/bin\ninclude-system-site-packages = false\n")
    (home / "bin").mkdir()
    (home / "bin/python3").symlink_to("/usr/bin/python3")
    script = f"#!/{INSTALL_DIRECTORY}/bin/python3\nimport sys\n\nfrom lictor import main\n\nsys.exit(main())\n"
    _write_file(home / "bin/lictor", script.encode(), 0o755)
    for python in pythons:
        (home / f"lib/python{python}").mkdir(parents=True)
        (home / f"lib/python{python}/site-packages").symlink_to("../../packages")


def _install_shared_files(packages: Path, root: Path) -> None:
    """Install the command, its manual pages and completion in the system's directories."""
    from agent.cli.manual import generate_pages
    from agent.cli.shell_completion import SCRIPTS, SYSTEM_PATHS

    (root / "usr/bin").mkdir(parents=True)
    (root / "usr/bin/lictor").symlink_to("../lib/lictor/bin/lictor")
    for name, text in generate_pages().items():
        _write_file(root / f"usr/share/man/man1/{name}.gz", gzip.compress(text.encode(), mtime=0))
    places = {**SYSTEM_PATHS, "zsh": "share/zsh/vendor-completions/_lictor"}
    for shell, script in SCRIPTS.items():
        _write_file(root / "usr" / places[shell], script.encode())


def _write_documents(root: Path, package: str) -> None:
    directory = root / "usr/share/doc" / package
    _write_file(directory / "copyright", (_TEMPLATES / "copyright").read_bytes())
    _write_file(directory / "changelog.gz", gzip.compress((ROOT / "CHANGELOG.md").read_bytes(), mtime=0))


def _write_control(root: Path, package: str, depends: str, summary: str, about: str) -> None:
    size = sum(path.lstat().st_size for path in root.rglob("*") if not path.is_dir()) // 1024
    fields = {
        "Package": package,
        "Version": VERSION,
        "Architecture": _read_architecture(),
        "Maintainer": "lictor maintainers <maintainers@lictor.invalid>",
        "Installed-Size": str(size),
        "Depends": depends,
        "Section": "net",
        "Priority": "optional",
        "Description": f"{summary}\n{about.rstrip()}",
    }
    _write_file(root / "DEBIAN/control", "".join(f"{name}: {value}\n" for name, value in fields.items()).encode())


def _write_checksums(root: Path) -> None:
    """Write the list that `dpkg --verify` and debsums check. dpkg records configuration files itself."""
    lines = [
        f"{hashlib.md5(path.read_bytes(), usedforsecurity=False).hexdigest()}  {path.relative_to(root)}\n"
        for path in sorted((root / "usr").rglob("*"))
        if path.is_file() and not path.is_symlink()
    ]
    _write_file(root / "DEBIAN/md5sums", "".join(lines).encode())


def _read_architecture() -> str:
    command = ["dpkg", "--print-architecture"]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()


def _write_file(path: Path, data: bytes, mode: int = 0o644) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(data)
    path.chmod(mode)


def _pack(root: Path, directory: Path, package: str, compression: str) -> Path:
    """Pack the archive with dpkg-deb. Times, owners and modes are the same on every build host."""
    _write_checksums(root)
    for path in (root, *root.rglob("*")):
        if path.is_dir() and not path.is_symlink():
            path.chmod(0o755)
    directory.mkdir(parents=True, exist_ok=True)
    target = directory / f"{package}_{VERSION}_{_read_architecture()}.deb"
    environment = {**os.environ, "SOURCE_DATE_EPOCH": str(source_date())}
    # Level 12 takes a sixth of the time of the default, for a package that is a twentieth larger.
    compression_options = [f"-Z{compression}", "-z12"] if compression == "zstd" else [f"-Z{compression}"]
    command = ["dpkg-deb", "--root-owner-group", *compression_options, "--build", str(root), str(target)]
    subprocess.run(command, env=environment, check=True, stdout=subprocess.DEVNULL)
    return target
