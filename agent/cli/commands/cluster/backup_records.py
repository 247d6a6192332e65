"""What the cluster has stored about the backups of its hosts."""

import contextlib
from collections.abc import Iterator

from agent.cli.errors import CommandError
from agent.cli.snapshots.marker import compose_marker
from http_client.api.blocking import ApiClient
from http_client.api.protocol import ApiError
from model.errors import UnknownMethod
from model.go.json import decode_json, to_json
from model.invitations import ENCRYPTED_BACKUPS, backup_accessor
from model.structs.cluster import BackupSettings, ClusterStatus


@contextlib.contextmanager
def _unless_older() -> Iterator[None]:
    """Ignore that the agent or the leader is of a release before 0.9, which stores no settings."""
    try:
        yield
    except ApiError as error:
        if error.status != 404 and not isinstance(error.cause, UnknownMethod):
            raise


class BackupRecords:
    """The records at one moment. The methods raise ApiError."""

    def __init__(self, api: ApiClient) -> None:
        """Raises CommandError without a management token."""
        self._api = api
        try:
            self._tokens = {token["AccessorID"]: token for token in api.get("/v1/acl/tokens")}
        except ApiError as error:
            if error.status != 403:
                raise
            raise CommandError(f"{error}\nBackups need a management token: run this on a server") from None
        status = ClusterStatus()
        with _unless_older():
            body = api.request("GET", "/v1/cluster/status").require(200).body
            status = decode_json(ClusterStatus, body, unknown="ignore")
        self._rows = status.backups or []
        self.generation, self.is_copy = status.generation, status.is_copy
        self.marker = compose_marker(status.trust_domain, status.datacenter, status.generation) * bool(
            status.generation
        )
        """That of this datacenter's directories; "" if the servers are too old to say."""

    def find_latest(self) -> BackupSettings | None:
        """Return the settings that a host has stored last."""
        return self._rows[-1] if self._rows else None

    def list_hosts(self) -> dict[str, bool]:
        """Return the hosts that have set up backups, and whether they encrypt them. Before 0.9, only tokens tell."""
        names = sorted(member["Name"] for member in self._api.get("/v1/agent/members"))
        tokens = ((name, self._tokens.get(backup_accessor(name))) for name in names)
        hosts = {name: token["Description"].startswith(ENCRYPTED_BACKUPS) for name, token in tokens if token}
        return hosts | {row.node: bool(row.recipients) or hosts.get(row.node, False) for row in self._rows}

    def roll_back(self, node: str) -> None:
        """Store a host's settings as they were, if the agent responds. Its snapshot agent does so at its next start."""
        previous = [row for row in self._rows if (row.node, row.generation) == (node, self.generation)]
        with contextlib.suppress(ApiError):
            if previous:
                self._api.put("/v1/cluster/backup", to_json(previous[0]))
            else:
                self._api.call("DELETE", f"/v1/cluster/backup/{node}")


def mark_encrypted(api: ApiClient, node: str) -> None:
    """Say in the description of a host's token that its backups are encrypted, for hosts before 0.9."""
    path = f"/v1/acl/token/{backup_accessor(node)}"
    api.put(path, {**api.get(path), "Description": f"{ENCRYPTED_BACKUPS}{node}"})


def forget_backups(api: ApiClient, node: str) -> bool:
    """Delete the settings of a host, also those from before a rebuild; returns whether it had some."""
    with _unless_older():
        return bool(api.call("DELETE", f"/v1/cluster/backup/{node}", {"proven": True}))
    return False
