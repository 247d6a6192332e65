"""`cluster init -restore`: the snapshot that a new cluster starts from."""

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

from agent.cli.commands.cluster.local_agent import LocalAgent
from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from agent.cli.snapshots.files import open_snapshot, upload
from agent.cli.snapshots.origin import read_origin
from agent.cli.terminal import printable
from agent.config.settings import Config
from agent.config.shared_settings import find_missing
from agent.diagnostics.findings import shorten
from model.generations import PROMOTE
from model.invitations import InvitationText
from model.structs.cluster import SharedSettings
from server.snapshot_archive import ArchiveError

RESTORE_TIMEOUT = 3600.0


class Backup:
    """A verified snapshot. `secrets` is None if `cluster init` has not made its cluster, or a release before 0.8."""

    def __init__(self, file: BinaryIO) -> None:
        """Raises ArchiveError."""
        self._file = file
        self._origin = read_origin(file)
        self.secrets = self._origin.secrets
        self.generation = self._origin.generation
        self.settings = (self.secrets and self.secrets.settings) or SharedSettings()

    def choose_datacenter(self, flags: Flags, invitation: InvitationText | None) -> str:
        """Return the snapshot's datacenter; "" if it names none. Raises CommandError if the command contradicts it."""
        datacenter = self._origin.datacenter or str(flags["datacenter"])
        if flags["datacenter"] not in ("", datacenter):
            raise CommandError(f"-datacenter: the snapshot is of {printable(datacenter)}, which cannot be renamed")
        primary = self.secrets.primary_datacenter if self.secrets else None
        if primary not in (None, datacenter) and invitation is None:
            raise CommandError(
                f"The snapshot is of the secondary datacenter {printable(datacenter)}. Add an invitation from "
                "`lictor cluster invite -server` in the primary one"
            )
        if primary == datacenter and invitation is not None:
            raise CommandError("The snapshot is of a primary datacenter, which needs no invitation")
        return datacenter

    def restore(self, agent: LocalAgent, secret: str) -> None:
        """Replace the state of the new cluster. Raises ApiError."""
        upload(agent.connect(secret, RESTORE_TIMEOUT), self._file)

    def describe(self, config: Config, config_dir: Path, is_copy: bool) -> str:
        """Return what is restored and what is not, and what the operator must do about the other hosts."""
        lines = ["All data and tokens of the snapshot are restored. Its invitations have ended."]
        if missing := find_missing(self.settings, config, config_dir, self._origin.segments):
            lines.append(
                f"Warning: the snapshot's server also had {printable(', '.join(missing))}.\n"
                "Add what you need to a file beside cluster.hcl, and run `lictor cluster stop` and `start`."
            )
        hosts, own = self._origin.hosts, self._origin.datacenter
        if others := sorted(
            name for name, datacenter in hosts.items() if datacenter == own and name != config.node_name
        ):
            lines.append(
                f"Its other hosts were {printable(shorten(others, 10))}.\n"
                "Run the commands below on them, or on new hosts with these names, which get their services. Begin\n"
                "with those whose services are called. `lictor cluster remove NAME` forgets a host that is gone."
            )
        if self._origin.backups:
            command = PROMOTE if is_copy else "lictor cluster backup -resume"
            lines.append(
                f"It had backups {printable(shorten(self._origin.backups))}.\n"
                f"None are saved now: `{command}` continues them."
            )
        if self.secrets is None:
            lines.append("The snapshot has no gossip key and no CA for agents, so these are new.")
        if is_copy:
            waiting = [f"the datacenter {name}" for name in sorted(set(hosts.values()) - {own})]
            waiting += [f"the peer {name}" for name in sorted(self._origin.peers)]
            parts = printable(", ".join(("the hosts", *waiting[:10])))
            lines.append(
                f"\nThis is a copy: it keeps away from {parts} and the backups of the original.\n"
                f"If the original is lost, and this is no rehearsal, run: {PROMOTE}"
            )
        return "\n".join(lines)


@contextlib.contextmanager
def open_backup(flags: Flags) -> Iterator[Backup | None]:
    """Provide the snapshot in -restore, if there is one. Raises CommandError."""
    if not flags["restore"]:
        if flags["identity-file"]:
            raise CommandError("-identity-file needs -restore")
        yield None
        return
    with open_snapshot(Path(flags["restore"]), flags["identity-file"]) as file:
        try:
            backup = Backup(file)
        except ArchiveError as error:
            raise CommandError(f"Cannot restore {flags['restore']}: {error}. Nothing was changed") from None
        yield backup
