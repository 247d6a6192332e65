"""`cluster backup`: runs a snapshot agent beside this host's agent."""

import json
import os
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from agent.cli.client import read_api_config
from agent.cli.commands.cluster.existing_host import open_agent
from agent.cli.commands.cluster.host import find_http_address
from agent.cli.commands.cluster.local_agent import LocalAgent, defer_interrupts
from agent.cli.commands.cluster.operators import find_or_create_management_token
from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from agent.cli.output_files import write_files
from agent.diagnostics.snapshot_agents import DEFAULT_LOCK_KEY
from eventloop.launcher import COMMAND_LINE, compose_command
from http_client.api.blocking import ApiClient
from model.invitations import backup_accessor

SYSTEM_DIRECTORY = Path("/var/backups/lictor")


def backup(flags: Flags) -> int:
    """Save a snapshot with new settings, and only then keep them."""
    agent = open_agent(flags, arguments=1)
    config = agent.require_config()
    api = ApiClient(read_api_config({**flags.values, "http-addr": flags["http-addr"] or find_http_address(config)}))
    api = api.within("")
    if flags["off"]:
        return _turn_off(agent, api)
    if flags.arguments and flags["config-file"]:
        raise CommandError("Specify a directory or -config-file, not both")
    node, directory = config.node_name, None if flags["config-file"] else _create_directory(agent, flags)
    secret = find_or_create_management_token(api, backup_accessor(node), f"Backups on {node}")
    files = _compose_files(flags, directory, {"http_addr": find_http_address(config), "token": secret})
    _save_first(files)
    with defer_interrupts():
        agent.backup.stop()
        shutil.rmtree(agent.host.backup_dir, ignore_errors=True)
        agent.host.backup_dir.mkdir(0o700)
        write_files({agent.host.backup_dir / name: data for name, data in files.items()}, 0o600)
        agent.backup.start()
    print(f"Saved a snapshot in {directory or 'the stores of ' + flags['config-file']}. A snapshot agent continues.")
    print(agent.backup.describe())
    if directory:
        print("Copy the snapshots to another place regularly, unless that directory would outlast this host.")
    if not flags["encrypt-to"] and not flags["config-file"]:
        print(
            "They are not encrypted, and contain all tokens and keys. To encrypt them, start with `lictor keygen -age`."
        )
    return 0


def _create_directory(agent: LocalAgent, flags: Flags) -> Path:
    data_dir = agent.host.data_dir
    default = SYSTEM_DIRECTORY if os.geteuid() == 0 else data_dir.with_name(f"{data_dir.name}-backups")
    directory = Path(os.path.abspath(flags.arguments[0])) if flags.arguments else default
    if flags.arguments and "://" in flags.arguments[0]:
        raise CommandError("That is not a directory. For a bucket, use -config-file: see docs/backup.md")
    if directory.is_relative_to(data_dir):
        raise CommandError(f"Snapshots in {data_dir} would be lost with the data: choose another directory")
    directory.mkdir(0o700, parents=True, exist_ok=True)
    return directory


def _compose_files(flags: Flags, directory: Path | None, settings: dict[str, Any]) -> dict[str, bytes]:
    """Return the snapshot agent's files, by name. The flags come last, and so override the user's file."""
    values = {name.replace("-", "_"): flags[name] for name in ("interval", "retain", "encrypt-to")}
    settings["snapshot"] = {key: value for key, value in values.items() if value not in ("", None, [])}
    files = {}
    if directory is None:
        files[f"10-stores{Path(flags['config-file']).suffix}"] = Path(flags["config-file"]).read_bytes()
    else:
        settings["local_storage"] = {"path": str(directory)}
    return {**files, "20-host.json": json.dumps({"snapshot_agent": settings}, indent=2).encode()}


def _save_first(files: dict[str, bytes]) -> None:
    """Raise CommandError unless a snapshot agent with these files can save a snapshot."""
    with tempfile.TemporaryDirectory() as draft:
        write_files({Path(draft, name): data for name, data in files.items()}, 0o600)
        command = compose_command(COMMAND_LINE, "snapshot", "agent", f"-config-dir={draft}", "-check")
        done = subprocess.run(command, cwd="/", capture_output=True, text=True, check=False)
    if done.returncode:
        raise CommandError(f"{done.stderr.strip()}\nThe schedule of this host was not changed.")


def _turn_off(agent: LocalAgent, api: ApiClient) -> int:
    agent.backup.stop()
    shutil.rmtree(agent.host.backup_dir, ignore_errors=True)
    api.request("DELETE", f"/v1/acl/token/{backup_accessor(agent.require_config().node_name)}").require(200, 404)
    for lock in api.find(f"/v1/kv/{DEFAULT_LOCK_KEY}") or ():
        if not lock.get("Session"):  # Otherwise another host saves snapshots.
            api.call("DELETE", f"/v1/kv/{DEFAULT_LOCK_KEY}", {"cas": lock["ModifyIndex"]})
    print("This host saves no more snapshots. The existing ones stay.")
    return 0
