"""`upgrade check`: reads a cluster, and lists the upgrade notes that concern it."""

import json
import re
from collections.abc import Iterator
from typing import Any

import msgpack

from agent.cli.client import create_client
from agent.cli.commands.migrate.findings import DIFFERS, MUST, UNKNOWN, Finding, exit_code
from agent.cli.commands.migrate.report import print_findings, to_rows
from agent.cli.commands.upgrade import notes_0_8, notes_0_9_agents, notes_0_9_mesh
from agent.cli.commands.upgrade.inventory import Inventory, Note
from agent.cli.commands.upgrade.return_obstacles import find_obstacles
from agent.cli.errors import CommandError
from agent.cli.flags import Flags, limit_arguments
from agent.cli.snapshots.state import open_state
from agent.cli.terminal import printable
from agent.config.version import VERSION
from agent.diagnostics.findings import shorten
from gossip.consul import RELEASE_PREFIX
from gossip.interface import Status
from http_client.api.blocking import ApiClient
from model.errors import RpcError
from model.go.errors import go_text
from server.fsm import load_records
from server.raft.errors import NewerData
from server.state import stash
from server.state.store import Store

Release = tuple[int, int]
NOTES: dict[Release, tuple[Note, ...]] = {
    (0, 8): notes_0_8.NOTES,
    (0, 9): (*notes_0_9_agents.NOTES, *notes_0_9_mesh.NOTES),
}
"""By the release whose upgrade they are about."""
MAX_NAMES = 20
_TITLES = {MUST: "Review before you upgrade", DIFFERS: "Also changes for you", UNKNOWN: "Could not be checked"}


def check(flags: Flags) -> int:
    """Print the notes, or with -back the obstacles; the exit code says whether any needs a review."""
    limit_arguments(flags)
    if flags["back"]:
        if flags["from"] or flags["all"]:
            raise CommandError("-back takes neither -from nor -all")
        if not flags["snapshot"]:
            _find_oldest_release(create_client(flags))  # It refuses Consul.
        return _check_return(flags, _read_cluster(flags))
    if flags["snapshot"] and not flags["from"]:
        raise CommandError("-snapshot needs -from, with the release that has saved it")
    oldest = _parse_release(flags["from"]) if flags["from"] else _find_oldest_release(create_client(flags))
    if oldest > _parse_release(VERSION):
        raise CommandError(
            f"lictor {_format_release(oldest)} is newer than this one, {VERSION}. "
            "-from takes a release of lictor, not the version of Consul that it reports"
        )
    return _check_upgrade(flags, _read_cluster(flags), oldest)


def _read_cluster(flags: Flags) -> Inventory:
    if flags["snapshot"]:
        return Inventory(_read_state(flags))
    api = create_client(flags)
    settings = api.get("/v1/agent/self").get("DebugConfig") or {}
    return Inventory(_read_state(flags), settings, api.get("/v1/catalog/datacenters"))


def _parse_release(text: str) -> Release:
    if (match := re.fullmatch(r"v?(\d{1,4})\.(\d{1,4})(\..*)?", text)) is None:
        raise CommandError(f"-from: {printable(text)} is not a release such as 0.8")
    return int(match[1]), int(match[2])


def _find_oldest_release(api: ApiClient) -> Release:
    """Return that of the agents that have not left. Releases before 0.3 do not tell theirs.

    Raises CommandError if all are Consul.
    """
    members = [member for member in api.get("/v1/agent/members", segment="_all") if member.get("Status") != Status.LEFT]
    releases = []
    for member in members:
        _, has_revision, revision = (member.get("Tags") or {}).get("build", "").partition(":")
        if revision.startswith(RELEASE_PREFIX):
            releases.append(revision.removeprefix(RELEASE_PREFIX))
        elif not has_revision:  # Consul's version always has one.
            releases.append("0.1")
    if not releases:
        raise CommandError("No agent of lictor is visible. For Consul, run `lictor migrate check`")
    return min(map(_parse_release, releases))


def _read_state(flags: Flags) -> Store:
    """Return the state in the named snapshot, or in a new one. Raises ApiError, CommandError."""
    store = Store()
    try:
        with open_state(flags) as state:
            load_records(store, state)
    except OSError as error:
        raise CommandError(f"Cannot read the snapshot: {go_text(error)}") from None
    except (ValueError, TypeError, RpcError, NewerData, msgpack.exceptions.UnpackException) as error:
        raise CommandError(f"Cannot read the snapshot: {error}") from None
    list(stash.unstash(store))
    return store


def _list_notes(oldest: Release) -> Iterator[tuple[str, Note]]:
    for release, notes in NOTES.items():
        if oldest < release:
            yield from ((_format_release(release), note) for note in notes)


def _format_release(release: Release) -> str:
    return ".".join(map(str, release))


def _check_upgrade(flags: Flags, cluster: Inventory, oldest: Release) -> int:
    rows: list[dict[str, Any]] = []
    unreadable = []
    for release, note in _list_notes(oldest):
        if note.find is None:
            unreadable.append({"Release": release, "Text": note.text})
        elif names := sorted(set(note.find(cluster))):
            level = MUST if note.is_important else DIFFERS
            rows.append({"Release": release, "Level": level, "Text": note.text, "Concerns": names})
    findings = [Finding(row["Level"], row["Release"], row["Text"], _format_names(row["Concerns"])) for row in rows]
    if oldest < (0, 7):
        findings.append(Finding(UNKNOWN, "0.7 and earlier", "their notes are only in the changelog"))
    if not flags["snapshot"] and not cluster.settings:
        findings.append(Finding(UNKNOWN, "the agent's settings", "the token may not see them"))
    code = exit_code(findings)
    if flags["format"] == "json":
        report = {"Ready": code == 0, "From": _format_release(oldest), "To": VERSION, "Notes": rows}
        gaps = to_rows([finding for finding in findings if finding.level == UNKNOWN])
        print(json.dumps(report | {"Unchecked": gaps, "Unreadable": unreadable}, indent=4))
        return code
    print(f"From lictor {_format_release(oldest)} to {VERSION}:")
    print_findings(findings, _TITLES)
    if not findings:
        print("No upgrade note concerns what was read.")
    if unreadable and flags["all"]:
        print_findings([Finding(UNKNOWN, *row.values()) for row in unreadable], {UNKNOWN: "No cluster shows these"})
    elif unreadable:
        print(
            f"\n{len(unreadable)} important notes are about what no cluster shows, such as hosts and scripts: see -all."
        )
    if unreadable:
        print("Only this datacenter, and the settings of one agent, were read. The changelog has the minor notes.")
    return code


def _format_names(names: list[str]) -> str:
    return printable(shorten(names, MAX_NAMES))


def _check_return(flags: Flags, cluster: Inventory) -> int:
    obstacles, reopened = list(find_obstacles(cluster.store)), []
    for note in NOTES[max(NOTES)]:
        if note.restricts and note.find is not None and (names := sorted(set(note.find(cluster)))):
            reopened.append(Finding(MUST, _format_names(names), f"Only since {VERSION}: {note.text}"))
    if flags["format"] == "json":
        report = {
            "Ready": not obstacles and not reopened,
            "Findings": to_rows(obstacles),
            "Reopened": to_rows(reopened),
        }
        print(json.dumps(report, indent=4))
    else:
        if not obstacles:
            print("Nothing new has been used: this datacenter can return to the previous release in place.")
        print_findings(obstacles, {MUST: "Change before you return to the previous release"})
        print_findings(reopened, {MUST: "Review first: the previous release lacks these corrections, and allows more"})
    return exit_code([*obstacles, *reopened])
