"""The settings of `snapshot agent`: files in Consul Enterprise's format, and flags, which take precedence."""

from typing import Any

import msgspec

from agent.cli.errors import CommandError
from agent.cli.flags import Flags
from agent.config.schema import merge_values
from agent.config.settings import ConfigError
from agent.config.sources import read_sources
from agent.diagnostics.snapshot_agents import DEFAULT_LOCK_KEY
from agent.snapshot_agent.azure_blob import AzureBlobSettings
from agent.snapshot_agent.s3 import S3Settings
from model.go.durations import SECOND, DurationError, parse_duration


class _Stanza(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Base class of the stanzas."""


class LocalStorage(_Stanza, frozen=True):
    """A directory for snapshots."""

    path: str = "."


class AwsStorage(_Stanza, frozen=True):
    """An S3 or S3-compatible bucket."""

    access_key_id: str = ""
    secret_access_key: str = ""
    session_token: str = ""
    iam_endpoint: str = ""
    """Accepted but ignored: no credentials are fetched from it."""
    role_arn: str = ""
    role_session_name: str = ""
    web_identity_token_file: str = ""
    sts_endpoint: str = ""
    s3_region: str = ""
    s3_endpoint: str = ""
    s3_bucket: str = ""
    s3_key_prefix: str = "consul-snapshot"
    s3_server_side_encryption: bool = False
    s3_static_snapshot_name: str = ""
    s3_force_path_style: bool = False
    s3_enable_kms: bool = False
    s3_kms_key: str = ""

    @property
    def bucket(self) -> S3Settings:
        """The settings of the client."""
        return S3Settings(
            self.s3_bucket,
            self.s3_region,
            self.s3_endpoint,
            self.s3_force_path_style,
            self.access_key_id,
            self.secret_access_key,
            self.session_token,
            self.role_arn,
            self.role_session_name,
            self.web_identity_token_file,
            self.sts_endpoint,
        )


class AzureBlobStorage(_Stanza, frozen=True):
    """A container of Azure Blob Storage."""

    account_name: str = ""
    account_key: str = ""
    container_name: str = ""
    environment: str = ""
    endpoint: str = ""
    tenant_id: str = ""
    service_principal_id: str = ""
    service_principal_secret: str = ""

    @property
    def container(self) -> AzureBlobSettings:
        """The settings of the client."""
        return AzureBlobSettings(**msgspec.structs.asdict(self))


class GoogleStorage(_Stanza, frozen=True):
    """A bucket of Google Cloud Storage."""

    bucket: str = ""


Destination = LocalStorage | AwsStorage | AzureBlobStorage | GoogleStorage


class _Destinations(_Stanza, frozen=True):
    local_storage: list[LocalStorage] = []
    aws_storage: list[AwsStorage] = []
    azure_blob_storage: list[AzureBlobStorage] = []
    google_storage: list[GoogleStorage] = []


class LoginSettings(_Stanza, frozen=True):
    """The login that replaces a token, if it names an auth method."""

    auth_method: str = ""
    bearer_token: str = ""
    bearer_token_file: str = ""
    meta: dict[str, str] | None = None


class LogSettings(_Stanza, frozen=True):
    """The agent's log."""

    level: str = "INFO"
    enable_syslog: bool = False
    syslog_facility: str = "LOCAL0"


class SnapshotSettings(_Stanza, frozen=True):
    """When snapshots are taken, and how many are kept."""

    interval: str = "1h"
    retain: int = 30
    retain_lost_state: bool = False
    stale: bool = False
    service: str = "consul-snapshot"
    deregister_after: str = "72h"
    lock_key: str = DEFAULT_LOCK_KEY
    max_failures: int = 3
    local_scratch_path: str = ""
    encrypt_to: list[str] = []


class Settings(_Stanza, frozen=True):
    """The `snapshot_agent` object of the configuration files."""

    http_addr: str = ""
    token: str = ""
    datacenter: str = ""
    ca_file: str = ""
    ca_path: str = ""
    cert_file: str = ""
    key_file: str = ""
    license_path: str = ""
    """Accepted but ignored."""
    tls_server_name: str = ""
    login: LoginSettings = LoginSettings()
    log: LogSettings = LogSettings()
    snapshot: SnapshotSettings = SnapshotSettings()
    backup_destinations: _Destinations | None = None
    local_storage: LocalStorage | None = None
    aws_storage: AwsStorage | None = None
    azure_blob_storage: AzureBlobStorage = AzureBlobStorage()
    google_storage: GoogleStorage = GoogleStorage()

    @property
    def interval(self) -> float:
        """Seconds between two snapshots; 0 for a single one."""
        return _parse_seconds("interval", self.snapshot.interval)

    @property
    def deregister_after(self) -> str:
        """The time after which the service of a dead agent is removed; "" for never."""
        text = self.snapshot.deregister_after
        return text if _parse_seconds("deregister_after", text) else ""

    @property
    def destinations(self) -> list[Destination]:
        """Where snapshots are stored; the working directory by default."""
        several = self.backup_destinations or _Destinations()
        remote: list[Destination] = [
            *(stanza for stanza in (*several.aws_storage, self.aws_storage or AwsStorage()) if stanza.s3_bucket),
            *(stanza for stanza in (*several.azure_blob_storage, self.azure_blob_storage) if stanza.container_name),
            *(stanza for stanza in (*several.google_storage, self.google_storage) if stanza.bucket),
        ]
        return [*several.local_storage, *remote] or [self.local_storage or LocalStorage()]


CONNECTION = {
    "http-addr": "http_addr",
    "token": "token",
    "datacenter": "datacenter",
    "ca-file": "ca_file",
    "ca-path": "ca_path",
    "client-cert": "cert_file",
    "client-key": "key_file",
    "tls-server-name": "tls_server_name",
}
"""The flags for the connection to the agent, and the keys that replace them."""
_KEYS = {
    **dict.fromkeys(
        ("interval", "retain", "service", "deregister-after", "lock-key", "max-failures", "local-scratch-path"),
        "snapshot",
    ),
    "encrypt-to": "snapshot",
    "retain-lost-state": "snapshot",
    "syslog-facility": "log",
}
"""Flags that map to a key of the same name, and their stanzas."""
_PREFIXES = {"aws-": "aws_storage", "azure-blob-": "azure_blob_storage", "gcs-": "google_storage", "login-": "login"}
"""Maps flag prefixes to stanzas; the key is the flag's name without the prefix."""


def read_settings(flags: Flags) -> Settings:
    """Return the settings of files and flags. Raises CommandError naming the invalid setting."""
    merged = merge_values(_read_files(flags), _read_flags(flags))
    try:
        settings = msgspec.convert(merged, Settings, strict=False)
    except msgspec.ValidationError as error:
        raise CommandError(f"Error in the settings of the snapshot agent: {error}") from None
    _check(settings)
    return settings


def _read_files(flags: Flags) -> dict[str, Any]:
    paths = flags["config-dir"] + flags["config-file"]
    merged: dict[str, Any] = {}
    try:
        sources = read_sources([("file", path) for path in paths], "").parsed
    except ConfigError as error:
        raise CommandError(str(error)) from None
    stanzas = [source["snapshot_agent"] for _, source in sources if source.get("snapshot_agent") is not None]
    if paths and not stanzas:
        raise CommandError("Error: no configuration file has a snapshot_agent object")
    for stanza in stanzas:
        merged = merge_values(merged, stanza)
    return merged


def _read_flags(flags: Flags) -> dict[str, Any]:
    """Return the flags that are set, in the format of the files."""
    result: dict[str, Any] = {}
    for name, value in flags.values.items():
        if value is None or value is False or value in ("", {}, []):
            continue
        if name in CONNECTION:
            result[CONNECTION[name]] = value
        elif name in _KEYS:
            result.setdefault(_KEYS[name], {})[name.replace("-", "_")] = value
        elif prefix := next((prefix for prefix in _PREFIXES if name.startswith(prefix)), ""):
            result.setdefault(_PREFIXES[prefix], {})[name.removeprefix(prefix).replace("-", "_")] = value
    for name, stanza, key in (
        ("log-level", "log", "level"),
        ("syslog", "log", "enable_syslog"),
        ("stale", "snapshot", "stale"),
        ("local-path", "local_storage", "path"),
    ):
        if flags[name]:
            result.setdefault(stanza, {})[key] = flags[name]
    return result


def _check(settings: Settings) -> None:
    """Raise CommandError for invalid settings."""
    azure, google, login = settings.azure_blob_storage, settings.google_storage, settings.login
    has_single_store = settings.local_storage or settings.aws_storage or azure.container_name or google.bucket
    if settings.backup_destinations is not None and has_single_store:
        raise CommandError("Error: backup_destinations cannot be combined with other storage options")
    if login.auth_method and not (login.bearer_token or login.bearer_token_file):
        raise CommandError("Error: login needs bearer_token or bearer_token_file")
    if 0 < settings.interval < 1:
        raise CommandError("Error: interval must be 0 or at least 1s")
    _ = settings.deregister_after
    for name, value, minimum in (
        ("retain", settings.snapshot.retain, 0),
        ("max_failures", settings.snapshot.max_failures, 1),
    ):
        if value < minimum:
            raise CommandError(f"Error: {name} must be at least {minimum}")


def _parse_seconds(name: str, text: str) -> float:
    try:
        seconds = parse_duration(text) / SECOND
    except DurationError as error:
        raise CommandError(f"Error: {name}: {error}") from None
    if seconds < 0:
        raise CommandError(f"Error: {name} cannot be negative")
    return seconds
