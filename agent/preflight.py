"""Checks whether an agent would start with given files, for `lictor validate` and `lictor migrate check`."""

import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from agent.config.addresses import resolve_recursor
from agent.config.definitions.services import DefinitionError
from agent.config.load import read_files
from agent.config.settings import Config, ConfigError
from agent.config.stanzas.acl import check_policies
from agent.config.validation import check_start, parse_definitions
from agent.security.server_certificate import issue_server_certificate
from agent.security.tls_contexts import check_tls_for_checks, grpc_context, https_context, rpc_rules
from agent.services.registration_store import RegistrationStore
from model.go.json import JsonError


class StartCheckResult(NamedTuple):
    """The warnings of valid files, and the errors that would still prevent a start, as in Consul."""

    warnings: list[str]
    errors: list[str]


def check_files(sources: list[tuple[str, str]], config_format: str) -> StartCheckResult:
    """Check files and directories (kind and path of each). Raises ConfigError for invalid ones."""
    config, warnings = read_files(sources, config_format)
    return StartCheckResult(warnings, list(_find_start_errors(config)))


def _find_start_errors(config: Config) -> Iterator[str]:
    store = RegistrationStore(Path(config.data_dir))
    issues_certificate = bool(config.tls.internal_rpc.ca_key_file)  # Its file does not exist before the first start.
    steps: list[Callable[[], Any]] = [
        lambda: check_start(config),
        lambda: [resolve_recursor(text) for text in config.recursors],
        lambda: check_policies(config.acl),
        lambda: None if issues_certificate else check_tls_for_checks(config),
        lambda: issue_server_certificate(config, time.time()) if issues_certificate else rpc_rules(config),
        lambda: https_context(config) if config.tls.https.cert_file else None,
        lambda: grpc_context(config),
        lambda: parse_definitions(config, store.has_service),
    ]
    reported = set()
    for step in steps:
        try:
            step()
        except (ConfigError, DefinitionError, JsonError) as error:
            if str(error) not in reported:
                yield str(error)
            reported.add(str(error))
