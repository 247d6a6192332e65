"""`snapshot save|restore|inspect`: the cluster's complete state as one file."""

import contextlib
import json
import os
import sys
from collections import Counter
from contextlib import suppress
from pathlib import Path
from typing import IO, BinaryIO

import msgpack

from agent.cli.child_process import StopRequested, handle_stop_signals
from agent.cli.client import create_client
from agent.cli.errors import CommandError
from agent.cli.flags import Flags, limit_arguments
from agent.cli.output import WIDE_GAP, confirm, fail, format_columns, format_go_json
from agent.cli.progress import describe_download, show_progress
from agent.cli.snapshots.encryption import describe_recipients, parse_recipients
from agent.cli.snapshots.files import download, encrypted_for, open_private, open_snapshot, upload
from agent.cli.terminal import printable
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from model.commands import CommandType
from model.durable_files import sync_directory
from model.go.errors import go_text
from model.operating_system import sync_file
from server.snapshot_archive import MAX_META, ArchiveError, ArchiveMeta, read_archive

_NAME_PARTS = ("version", "dc", "node", "status")
_ONLY_DEFAULT = (
    "It lacks all other namespaces, the intentions from their services, the default policies and roles of default,"
    " and its quotas."
)
_OTHER_CLUSTER = """\
Warning: this snapshot is of another cluster. It replaces all data, the mesh's CA, and the tokens and policies.
The token of this command stays valid, as do the management tokens and those of hosts if `lictor cluster` has set them
up. All other programs and agents need tokens of the snapshot afterwards.
To rebuild a lost cluster, `lictor cluster init -restore=FILE` on a new host is simpler."""

RECORD_NAMES: dict[int, str] = {
    CommandType.NAMESPACE: "Namespace",
    CommandType.REGISTER: "Register",
    CommandType.KVS: "KVS",
    CommandType.SESSION: "Session",
    CommandType.LEGACY_ACL: "ACL",
    CommandType.TOMBSTONE: "Tombstone",
    CommandType.COORDINATES: "CoordinateBatchUpdate",
    CommandType.PREPARED_QUERY: "PreparedQuery",
    CommandType.AUTOPILOT: "Autopilot",
    CommandType.ACL_BOOTSTRAP: "ACLBootstrap",
    CommandType.INTENTION: "Intention",
    CommandType.CONNECT_CA: "ConnectCA",
    CommandType.CA_PROVIDER_STATE: "ConnectCAProviderState",
    CommandType.CA_CONFIG: "ConnectCAConfig",
    CommandType.INDEX: "Index",
    CommandType.ACL_TOKEN: "ACLToken",
    CommandType.ACL_POLICY: "ACLPolicy",
    CommandType.CONFIG_ENTRY: "ConfigEntry",
    CommandType.ACL_ROLE: "ACLRole",
    CommandType.ACL_BINDING_RULE: "ACLBindingRule",
    CommandType.ACL_AUTH_METHOD: "ACLAuthMethod",
    CommandType.CHUNKING: "ChunkingState",
    CommandType.FEDERATION_STATE: "FederationState",
    CommandType.SYSTEM_METADATA: "SystemMetadata",
    CommandType.SERVICE_VIRTUAL_IP: "ServiceVirtualIP",
    CommandType.FREE_VIRTUAL_IP: "FreeVirtualIP",
    CommandType.PEERING: "Peering",
    CommandType.PEERING_TRUST_BUNDLE: "PeeringTrustBundle",
    CommandType.PEERING_SECRET: "PeeringSecret",
    # Only Consul writes these.
    10: "Area",
    34: "KindServiceName",
    42: "Resource",
}


def save(flags: Flags) -> int:
    """Save a snapshot; the file gets its name only after it has been verified."""
    file, api = _parse_file_argument(flags), create_client(flags).within("")
    file = _append_to_name(api, file, flags)
    unverified = file.with_name(f"{file.name}.{os.urandom(4).hex()}.unverified")  # Two runs may overlap.
    try:
        with handle_stop_signals():
            try:
                return _save_verified(api, flags, file, unverified)
            finally:
                unverified.unlink(missing_ok=True)
    except StopRequested as stop:
        stop.end_process()


def _append_to_name(api: ApiClient, file: Path, flags: Flags) -> Path:
    """Return the file name with the -append-filename parts before its extension, always in the same order."""
    wanted = {word.strip() for value in flags["append-filename"] for word in value.split(",")} - {""}
    for word in sorted(wanted.difference(_NAME_PARTS)):
        print(f"Warning: -append-filename ignores {word!r}; it knows {', '.join(_NAME_PARTS)}.", file=sys.stderr)
    if wanted.isdisjoint(_NAME_PARTS):
        return file
    if wanted == {"version"}:
        # Tokens from Consul have operator:read for this, not agent:read.
        with suppress(ApiError, StopIteration, json.JSONDecodeError):
            status, body, _ = api.request("GET", "/v1/operator/autopilot/health")
            servers = (json.loads(body)["Servers"] or ()) if status in (200, 429) else ()  # 429: a server is unhealthy.
            return _add_suffixes(file, [next(server["Version"] for server in servers if server["Leader"])])
    agent = api.get("/v1/agent/self")
    values = {
        "version": agent["Config"]["Version"],
        "dc": flags["datacenter"] or agent["Config"]["Datacenter"],
        "node": agent["Config"]["NodeName"],
        "status": "leader" if agent["Stats"]["consul"].get("leader") == "true" else "follower",
    }
    return _add_suffixes(file, [values[name] for name in _NAME_PARTS if name in wanted])


def _add_suffixes(file: Path, suffixes: list[str]) -> Path:
    parts = "".join(f"-{printable(suffix)}".replace("/", "_") for suffix in suffixes)
    return file.with_name(file.stem + parts + file.suffix)


def _save_verified(api: ApiClient, flags: Flags, file: Path, unverified: Path) -> int:
    recipients = parse_recipients(flags["encrypt-to"])
    try:
        with open(unverified, "x+b", opener=open_private) as target:
            with (
                encrypted_for(recipients, target, file.parent) as plain,
                show_progress(lambda: f"Saving: {describe_download(os.fstat(plain.fileno()).st_size)}"),
            ):
                meta = download(api, plain, only_namespace=flags["namespace"])
            target.flush()
            sync_file(target.fileno())
    except OSError as error:
        return fail(f"Error creating snapshot file: {go_text(error)}")
    except ArchiveError as error:
        return fail(f"Error verifying snapshot file: {error}")
    if flags["namespace"] and meta.has_namespaces:
        return fail("Error saving snapshot: an older agent has ignored -namespace; upgrade it, or ask a server")
    os.replace(unverified, file)
    sync_directory(file.parent)
    print(f"Saved and verified snapshot to index {meta.index}")
    if recipients:
        print(f"It is {describe_recipients(len(recipients))}.", file=sys.stderr)
    if flags["namespace"]:
        print(_ONLY_DEFAULT, file=sys.stderr)
    return 0


def restore(flags: Flags) -> int:
    """Replace the cluster's state with that of a snapshot."""
    api = create_client(flags).without_stale()
    with open_snapshot(_parse_file_argument(flags), flags["identity-file"]) as source:
        if _is_of_other_cluster(api, source):
            print(_OTHER_CLUSTER, file=sys.stderr, flush=True)
            if sys.stdin.isatty() and not flags["yes"] and not confirm("restore"):
                return fail("Nothing was changed.")
        upload(api, source)
    print("Restored snapshot")
    return 0


def _is_of_other_cluster(api: ApiClient, source: BinaryIO) -> bool:
    """Return whether a restore would replace the tokens of this cluster by those of another."""
    from agent.cli.snapshots.origin import read_origin  # It imports the servers' state, which is slow.

    try:
        api.get("/v1/acl/token/self")
        origin = read_origin(source)
    except (ApiError, ArchiveError, OSError):  # Such as without ACLs. The restore reports an invalid archive.
        return False
    with contextlib.suppress(ApiError):  # The mesh is off.
        if origin.cluster_id and (trust_domain := api.get("/v1/connect/ca/roots")["TrustDomain"]):
            return not trust_domain.lower().startswith(origin.cluster_id.lower())
    return api.token not in origin.tokens


def inspect(flags: Flags) -> int:
    """Show the content of a snapshot file, without an agent."""
    file = _parse_file_argument(flags)
    if not flags["kvdetails"] and flags["kvfilter"]:
        print("Warning: -kvfilter has no effect without -kvdetails.", file=sys.stderr)
    if flags["kvdetails"] and flags["kvdepth"] < 0:
        return fail("Error: -kvdepth must not be negative")
    keys = KeyCounts(flags["kvdepth"], flags["kvfilter"]) if flags["kvdetails"] else None
    try:
        with open_snapshot(file, flags["identity-file"]) as source:
            meta, state = _read_metadata(file, source)
            with state:
                tally = count_records(state, keys)  # type: ignore[arg-type]
    except OSError as error:
        return fail(f"Error opening snapshot file: {go_text(error)}")
    except ArchiveError as error:
        return fail(f"Error reading snapshot: {error}")
    except ValueError as error:
        return fail(f"Error extracting snapshot data: {error}")
    if flags["format"] == "json":
        print(format_go_json(_format_json(meta, tally, keys), 3))
        return 0
    head = [("ID", meta.id), ("Size", meta.size), ("Index", meta.index), ("Term", meta.term), ("Version", meta.version)]
    print("\n".join(f" {name:<12} {value}" for name, value in head) + "\n")
    _print_table("Type", tally)
    if keys is not None and keys.tally.counts:
        print()
        _print_table("Key Name", keys.tally)
    return 0


class RecordCounts:
    """The number of records per name, and their sizes in bytes."""

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()
        self.sizes: Counter[str] = Counter()

    def add(self, name: str, size: int) -> None:
        """Count a record."""
        self.counts[name] += 1
        self.sizes[name] += size

    def names(self) -> list[str]:
        """Return the names, those with the largest total size first."""
        return sorted(self.counts, key=lambda name: (-self.sizes[name], name))

    def rows(self) -> list[dict[str, object]]:
        """Return the rows for JSON output."""
        return [{"Name": name, "Sum": self.sizes[name], "Count": self.counts[name]} for name in self.names()]


class KeyCounts:
    """Counts keys that begin with `prefix`, grouped by their first `depth` parts."""

    def __init__(self, depth: int, prefix: str) -> None:
        self.tally = RecordCounts()
        self._depth = depth
        self._prefix = prefix

    def add(self, key: str, size: int) -> None:
        """Count a key."""
        if key.startswith(self._prefix):
            self.tally.add("/".join(key.split("/")[: self._depth]), size)


def _read_metadata(file: Path, source: BinaryIO) -> tuple[ArchiveMeta, IO[bytes]]:
    """Return the metadata and the records of a file. Raises OSError, ArchiveError, ValueError."""
    if file.name.lower() != "state.bin":
        return read_archive(source)
    metadata_path = file.with_name("meta.json")
    metadata = json.loads(metadata_path.read_bytes()[:MAX_META])
    try:
        meta = ArchiveMeta(
            int(metadata["Index"]),
            int(metadata["Term"]),
            int(metadata["Size"]),
            int(metadata.get("Version", 1)),  # Our own servers store neither this nor the ID.
            str(metadata.get("ID", file.absolute().parent.name)),
        )
    except (KeyError, TypeError, ValueError):
        raise ValueError(f"{metadata_path} does not describe a snapshot") from None
    return meta, source


def _print_table(title: str, tally: RecordCounts) -> None:
    rule = ["----"] * 3
    rows = [[name, str(tally.counts[name]), format_size(tally.sizes[name])] for name in tally.names()]
    total = ["Total", "", format_size(sum(tally.sizes.values()))]
    for line in format_columns([[title, "Count", "Size"], rule, *rows, rule, total], WIDE_GAP):
        print(f" {line}")


def _format_json(meta: ArchiveMeta, tally: RecordCounts, keys: KeyCounts | None) -> dict[str, object]:
    return {
        "Meta": {"ID": meta.id, "Size": meta.size, "Index": meta.index, "Term": meta.term, "Version": meta.version},
        "Stats": tally.rows(),
        "StatsKV": keys.tally.rows() if keys is not None and keys.tally.counts else None,
        "TotalSize": sum(tally.sizes.values()),
        "TotalSizeKV": sum(keys.tally.sizes.values()) if keys is not None else 0,
    }


def _parse_file_argument(flags: Flags) -> Path:
    """Return the file in the arguments. Raises CommandError."""
    if not flags.arguments:
        raise CommandError("Missing FILE argument")
    limit_arguments(flags, 1)
    if not flags.arguments[0] or "\0" in flags.arguments[0] or not Path(flags.arguments[0]).name:
        raise CommandError(f"Error: {flags.arguments[0]!r} is not the name of a file")
    return Path(flags.arguments[0])


def count_records(state: BinaryIO, keys: KeyCounts | None = None) -> RecordCounts:
    """Count the records of each type in a snapshot, and its keys. Raises ValueError if it is invalid."""
    tally = RecordCounts()
    unpacker = msgpack.Unpacker(state, raw=True, strict_map_key=False, max_buffer_size=1 << 30)
    try:
        unpacker.skip()  # The header.
        while True:
            start = unpacker.tell() if tally.counts else 0  # With the header, the sizes add up to the file's.
            if not (type_byte := unpacker.read_bytes(1)):
                return tally
            kind = type_byte[0]
            if keys is not None and kind == CommandType.KVS:
                row = unpacker.unpack()
                keys.add(bytes(row[b"Key"]).decode("utf-8", "replace"), unpacker.tell() - start)
            else:
                unpacker.skip()
            tally.add(RECORD_NAMES.get(kind, f"Unknown({kind})"), unpacker.tell() - start)
    except msgpack.OutOfData:
        raise ValueError("the state is truncated in the middle of a record") from None
    except (msgpack.exceptions.UnpackException, ValueError, TypeError, KeyError) as error:
        raise ValueError(f"the state contains something that is not a record: {error}") from None


def format_size(size: int) -> str:
    """Format a number of bytes: 484B, 3.1KB."""
    for unit, factor in (("TB", 1 << 40), ("GB", 1 << 30), ("MB", 1 << 20), ("KB", 1 << 10)):
        if size >= factor:
            number = f"{size / factor:.1f}"
            return (number[:-2] if number.endswith(".0") else number) + unit
    return f"{size}B"
