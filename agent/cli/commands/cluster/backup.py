"""`cluster backup`: runs a snapshot agent beside this host's agent."""

import contextlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any, NamedTuple

from agent.cli.client import read_api_config
from agent.cli.commands.cluster.backup_records import BackupRecords, forget_backups, mark_encrypted
from agent.cli.commands.cluster.existing_host import open_agent
from agent.cli.commands.cluster.host import find_http_address
from agent.cli.commands.cluster.local_agent import LocalAgent, defer_interrupts
from agent.cli.commands.cluster.operators import find_or_create_management_token
from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from agent.cli.output_files import write_files
from agent.cli.snapshots import marker
from agent.cli.snapshots.encryption import describe_recipients, list_public_keys
from agent.cli.terminal import printable
from agent.config.settings import ConfigError
from agent.config.sources import read_sources
from agent.diagnostics.snapshot_agents import DEFAULT_LOCK_KEY
from eventloop.launcher import COMMAND_LINE, compose_command
from http_client.api.blocking import ApiClient
from model.invitations import backup_accessor
from model.structs.cluster import BackupSettings

SYSTEM_DIRECTORY = Path("/var/backups/lictor")
_COPY_PREFIX = "copy-"
"""How the name of the subdirectory begins in which a restored copy keeps its snapshots."""


class Choices(NamedTuple):
    """What an operator has chosen; empty values are the defaults."""

    directory: str = ""
    config_file: str = ""
    interval: str = ""
    retain: int | None = None
    recipients: tuple[str, ...] = ()


def backup(flags: Flags) -> int:
    """Save a snapshot with new settings, and only then keep them."""
    agent = open_agent(flags, arguments=1)
    address = flags["http-addr"] or find_http_address(agent.require_config())
    api = ApiClient(read_api_config({**flags.values, "http-addr": address})).within("")
    if flags["off"]:
        return _turn_off(agent, api)
    if flags.arguments and flags["config-file"]:
        raise CommandError("Specify a directory or -config-file, not both")
    directory, keys = "".join(flags.arguments), tuple(list_public_keys(flags["encrypt-to"]))
    choices = Choices(directory, flags["config-file"], flags["interval"], flags["retain"], keys)
    records = BackupRecords(api)
    if flags["resume"]:
        resume_backups(agent, api, records, choices)
    else:
        _set_up(agent, api, records, choices)
    return 0


def resume_backups(agent: LocalAgent, api: ApiClient, records: BackupRecords, choices: Choices) -> None:
    """Set up backups with the settings that the cluster has stored, as far as `choices` are empty."""
    stored = records.find_latest()
    if stored is None:
        raise CommandError("The cluster has no settings of backups: run `lictor cluster backup` without -resume")
    directory = choices.directory
    if not directory and not choices.config_file:
        directory = _find_former_directory(stored)
    interval, retain = choices.interval or stored.interval, stored.retain if choices.retain is None else choices.retain
    recipients = choices.recipients or tuple(stored.recipients or ())
    _set_up(agent, api, records, Choices(directory, choices.config_file, interval, retain, recipients))


def _find_former_directory(stored: BackupSettings) -> str:
    """Return the directory of stored settings, if this host has that very one. Raises CommandError."""
    if not stored.directory:
        raise CommandError(
            f"The backups on {stored.node} went to {printable(', '.join(stored.stores or ()))}, and snapshots do not "
            "have the credentials. Run: lictor cluster backup -resume -config-file=FILE"
        )
    directory = Path(stored.directory)
    found = marker.read_marker(directory / marker.NAME)
    is_same_cluster = found.rpartition(" ")[0] == stored.marker.rpartition(" ")[0]
    if not directory.is_dir() or (stored.marker and not is_same_cluster):
        raise CommandError(
            f"The backups on {stored.node} went to {printable(stored.directory)}, which this host lacks. Mount that "
            "disk and run `lictor cluster backup -resume`, or add another directory to that command"
        )
    return str(directory.parent if directory.name == f"{_COPY_PREFIX}{stored.generation}" else directory)


def _set_up(agent: LocalAgent, api: ApiClient, records: BackupRecords, choices: Choices) -> None:
    config = agent.require_config()
    node, recipients = config.node_name, len(choices.recipients or _read_recipients(choices.config_file))
    others = records.list_hosts()
    if not recipients and (encrypting := [name for name, encrypts in others.items() if encrypts]):
        raise CommandError(
            f"The backups on {', '.join(encrypting)} are encrypted, and these would not be. Add -encrypt-to or "
            "-resume, or first run `lictor cluster backup -off` there (`lictor cluster remove` if it is gone)"
        )
    if choices.config_file and records.is_copy:
        raise CommandError(
            "This cluster is a restored copy, whose snapshots could replace those of its original. Name a directory, "
            "or first run `lictor cluster promote`"
        )
    directory = None if choices.config_file else _create_directory(agent, choices.directory, records)
    secret = find_or_create_management_token(api, backup_accessor(node), f"Backups on {node}")
    files = _compose_files(choices, directory, {"http_addr": find_http_address(config), "token": secret})
    with contextlib.ExitStack() as undo:
        undo.callback(records.roll_back, node)
        if directory is not None and records.marker:
            files[str(marker.EXPECTED)] = records.marker.encode()
            files[str(marker.IDENTITY)] = marker.identify_directory(directory).encode()
            if previous := marker.read_marker(directory / marker.NAME):
                undo.callback(marker.write_marker, directory / marker.NAME, previous)
            marker.write_marker(directory / marker.NAME, records.marker)
        _save_first(files)
        undo.pop_all()
    if recipients:
        mark_encrypted(api, node)
    with defer_interrupts():
        agent.backup.stop()
        shutil.rmtree(agent.host.backup_dir, ignore_errors=True)
        agent.host.backup_dir.mkdir(0o700)
        write_files({agent.host.backup_dir / name: data for name, data in files.items()}, 0o600, make_directories=True)
        agent.backup.require_mount(directory)
        agent.backup.start()
    place = directory or f"the stores of {choices.config_file}"
    print(f"Saved a snapshot in {place}{f', {describe_recipients(recipients)}' if recipients else ''}.")
    print(f"A snapshot agent continues. {agent.backup.describe()}")
    if directory:
        print("Copy the snapshots to another place regularly, unless that directory would outlast this host.")
    if not recipients:
        print("They are not encrypted, and contain all tokens and keys. For -encrypt-to, see `lictor keygen -age`.")
    elif plain := [name for name, encrypts in others.items() if not encrypts and name != node]:
        print(f"Warning: the backups on {', '.join(plain)} are not encrypted. Run this there, too.", file=sys.stderr)


def _read_recipients(config_file: str) -> list[str]:
    if config_file:
        with contextlib.suppress(ConfigError, KeyError, TypeError, AttributeError):  # The snapshot agent reports these.
            ((_, source),) = read_sources([("file", config_file)], "").parsed or [("", {})]
            return list_public_keys(source["snapshot_agent"]["snapshot"]["encrypt_to"])
    return []


def _create_directory(agent: LocalAgent, path: str, records: BackupRecords) -> Path:
    data_dir = agent.host.data_dir
    default = SYSTEM_DIRECTORY if os.geteuid() == 0 else data_dir.with_name(f"{data_dir.name}-backups")
    directory = Path(os.path.abspath(path)) if path else default
    if "://" in path:
        raise CommandError("That is not a directory. For a bucket, use -config-file: see docs/backup.md")
    if directory.is_relative_to(data_dir):
        raise CommandError(f"Snapshots in {data_dir} would be lost with the data: choose another directory")
    if not directory.is_dir():
        directory.mkdir(0o700, parents=not path)
        print(f"Created the directory {directory}. If a disk belongs there, mount it, and run this again.")
    found = marker.read_marker(directory / marker.NAME)
    if records.is_copy and found != records.marker and (found or any(directory.glob("consul-*.snap"))):
        directory /= f"{_COPY_PREFIX}{records.generation}"
        directory.mkdir(0o700, exist_ok=True)
        print("This cluster is a restored copy, so it leaves its original's snapshots alone until it is promoted.")
    elif found and found.rpartition(" ")[0] != records.marker.rpartition(" ")[0]:
        print(f"Warning: another datacenter has used {directory}, and can save no more there.", file=sys.stderr)
    return directory


def _compose_files(choices: Choices, directory: Path | None, settings: dict[str, Any]) -> dict[str, bytes]:
    """Return the snapshot agent's files, by name. The choices come last, and so override the user's file."""
    values = {"interval": choices.interval, "retain": choices.retain, "encrypt_to": choices.recipients}
    settings["snapshot"] = {key: value for key, value in values.items() if value not in ("", None, ())}
    files = {}
    if directory is None:
        files[f"{marker.STORES_FILE}{Path(choices.config_file).suffix}"] = Path(choices.config_file).read_bytes()
    else:
        settings["local_storage"] = {"path": str(directory)}
    return {**files, marker.HOST_FILE: json.dumps({"snapshot_agent": settings}, indent=2).encode()}


def _save_first(files: dict[str, bytes]) -> None:
    """Raise CommandError unless a snapshot agent with these files can save a snapshot."""
    with tempfile.TemporaryDirectory() as draft:
        write_files({Path(draft, name): data for name, data in files.items()}, 0o600, make_directories=True)
        command = compose_command(COMMAND_LINE, "snapshot", "agent", f"-config-dir={draft}", "-check")
        done = subprocess.run(command, cwd="/", capture_output=True, text=True, check=False)
    if done.returncode:
        raise CommandError(f"{done.stderr.strip()}\nThe schedule of this host was not changed.")


def _turn_off(agent: LocalAgent, api: ApiClient) -> int:
    node = agent.require_config().node_name
    agent.backup.stop()
    shutil.rmtree(agent.host.backup_dir, ignore_errors=True)
    agent.backup.require_mount(None)
    api.request("DELETE", f"/v1/acl/token/{backup_accessor(node)}").require(200, 404)
    forget_backups(api, node)
    for lock in api.find(f"/v1/kv/{DEFAULT_LOCK_KEY}") or ():
        if not lock.get("Session"):  # Otherwise another host saves snapshots.
            api.call("DELETE", f"/v1/kv/{DEFAULT_LOCK_KEY}", {"cas": lock["ModifyIndex"]})
    print("This host saves no more snapshots. The existing ones stay.")
    return 0
