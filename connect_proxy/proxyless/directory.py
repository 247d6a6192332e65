"""The directory from which a gRPC program gets its bootstrap file, its certificates and its xDS socket."""

import errno
import fcntl
import json
import os
import re
import shutil
import tempfile
from pathlib import Path

from mesh.proxyless import bootstrap
from mesh.proxyless.bootstrap import ProgramCredentials, Subject
from model.durable_files import write_atomically

ENVIRONMENT_FILE = "environment"
_VERSION_PREFIX = ".credentials-"
_MAX_PATH = 103 - len(f"/{bootstrap.SOCKET_FILE}")


class ProgramDirectory:
    """Whoever may enter the directory can act as the service; the files in it add no protection."""

    def __init__(self, path: str, is_in_pod: bool = False) -> None:
        """Create and lock it, until this process ends. A Pod's volume is open to its containers. Raises OSError."""
        self.path = Path(os.path.abspath(path))
        if not re.fullmatch(r"[\w/.@+=,-]+", str(self.path), re.ASCII) or len(str(self.path)) > _MAX_PATH:
            raise OSError(errno.EINVAL, f"a socket needs a path of up to {_MAX_PATH} letters, digits and /.@+=,-_")
        self.path.mkdir(0o700, parents=True, exist_ok=True)
        descriptor = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY)
        status = os.fstat(descriptor)
        if not is_in_pod and (status.st_uid != os.geteuid() or status.st_mode & 0o027):
            raise OSError(errno.EPERM, "it gets a private key, so it must be yours, with the mode 700 or 750")
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise OSError(errno.EBUSY, "another `lictor connect grpc` uses it") from None
        self.socket = self.path / bootstrap.SOCKET_FILE
        self.environment = bootstrap.program_environment(str(self.path), os.environ.get(bootstrap.EXPERIMENTS))
        self._files: dict[str, str] = {}

    def write(self, subject: Subject, credentials: ProgramCredentials) -> None:
        """Replace key, certificate and roots together, by one link. Raises OSError."""
        files = {
            **self._files,  # A running program keeps reading those of a removed peer.
            **{bootstrap.roots_file(peer): roots for peer, roots in credentials.roots.items()},
            bootstrap.CERTIFICATE_FILE: credentials.certificate,
            bootstrap.KEY_FILE: credentials.private_key,
        }
        if files == self._files:
            return
        current = self.path / bootstrap.CURRENT
        for old in self.path.glob(f"{_VERSION_PREFIX}*"):
            if old.resolve() != current.resolve():  # A program may just be reading that one.
                shutil.rmtree(old)
        version = Path(tempfile.mkdtemp(prefix=_VERSION_PREFIX, dir=self.path))
        version.chmod(0o755)
        for name, text in files.items():
            _write_file(version / name, text)
        (version / "link").symlink_to(version.name)
        (version / "link").replace(current)
        _write_file(self.path / ENVIRONMENT_FILE, "".join(f"{key}={text}\n" for key, text in self.environment.items()))
        document = bootstrap.compose_grpc_bootstrap(str(self.path), subject, credentials.roots)
        _write_file(self.path / bootstrap.BOOTSTRAP_FILE, json.dumps(document, indent=2))
        self._files = files


def _write_file(path: Path, text: str) -> None:
    write_atomically(path, text.encode(), 0o644)
    path.chmod(0o644)  # Whatever the umask is.
