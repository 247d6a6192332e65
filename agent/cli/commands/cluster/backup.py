"""`cluster backup`: runs a snapshot agent beside this host's agent."""

import json
import os
import shutil
import subprocess
import sys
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
from agent.config.settings import ConfigError
from agent.config.sources import read_sources
from agent.diagnostics.snapshot_agents import DEFAULT_LOCK_KEY
from eventloop.launcher import COMMAND_LINE, compose_command
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from model.invitations import backup_accessor

SYSTEM_DIRECTORY = Path("/var/backups/lictor")
_ENCRYPTED = "Encrypted backups on "
"""How the description of a host's token begins if its backups are encrypted."""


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
    node, is_encrypted = config.node_name, _encrypts(flags)
    others = _find_backup_hosts(api)
    if not is_encrypted and (encrypting := [name for name, encrypts in others.items() if encrypts]):
        raise CommandError(
            f"The backups on {', '.join(encrypting)} are encrypted, and these would not be. Add -encrypt-to, or first "
            "run `lictor cluster backup -off` there (`lictor cluster remove` for a host that is gone)"
        )
    directory = None if flags["config-file"] else _create_directory(agent, flags)
    secret = find_or_create_management_token(api, backup_accessor(node), f"Backups on {node}")
    files = _compose_files(flags, directory, {"http_addr": find_http_address(config), "token": secret})
    _save_first(files)
    if is_encrypted:
        path = f"/v1/acl/token/{backup_accessor(node)}"
        api.put(path, {**api.get(path), "Description": f"{_ENCRYPTED}{node}"})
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
    if not is_encrypted:
        print("They are not encrypted, and contain all tokens and keys. For -encrypt-to, see `lictor keygen -age`.")
    elif plain := [name for name, encrypts in others.items() if not encrypts and name != node]:
        print(f"Warning: the backups on {', '.join(plain)} are not encrypted. Run this there, too.", file=sys.stderr)
    return 0


def _encrypts(flags: Flags) -> bool:
    if flags["encrypt-to"] or not flags["config-file"]:
        return bool(flags["encrypt-to"])
    try:
        sources = read_sources([("file", flags["config-file"])], "").parsed
        return any(source["snapshot_agent"]["snapshot"]["encrypt_to"] for _, source in sources)
    except (ConfigError, KeyError, TypeError):  # The snapshot agent reports an invalid file.
        return False


def _find_backup_hosts(api: ApiClient) -> dict[str, bool]:
    """Return the hosts of this datacenter that have set up backups, and whether they encrypt them, by their tokens."""
    try:
        tokens = {token["AccessorID"]: token for token in api.get("/v1/acl/tokens")}
    except ApiError as error:
        if error.status != 403:
            raise
        raise CommandError(f"{error}\nBackups need a management token: run this on a server") from None
    names = sorted(member["Name"] for member in api.get("/v1/agent/members"))
    found = ((name, tokens.get(backup_accessor(name))) for name in names)
    return {name: token["Description"].startswith(_ENCRYPTED) for name, token in found if token}


def _create_directory(agent: LocalAgent, flags: Flags) -> Path:
    data_dir = agent.host.data_dir
    default = SYSTEM_DIRECTORY if os.geteuid() == 0 else data_dir.with_name(f"{data_dir.name}-backups")
    directory = Path(os.path.abspath(flags.arguments[0])) if flags.arguments else default
    if flags.arguments and "://" in flags.arguments[0]:
        raise CommandError("That is not a directory. For a bucket, use -config-file: see docs/backup.md")
    if directory.is_relative_to(data_dir):
        raise CommandError(f"Snapshots in {data_dir} would be lost with the data: choose another directory")
    if not directory.is_dir():
        directory.mkdir(0o700, parents=not flags.arguments)
        print(f"Created the directory {directory}. If a disk belongs there, mount it, and run this again.")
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
