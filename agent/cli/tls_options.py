"""TLS options of the commands' HTTP client, from flags and environment."""

import functools
import os
import ssl
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from http_client.request import Tls
from model.go.errors import go_text, split_address
from rpc.contexts import AuthorityError, skip_verification, trusting_context, use_certificate

_FALSE_VALUES = ("0", "f", "F", "false", "FALSE", "False")


def tls_options(flags: Mapping[str, Any], environment: Mapping[str, str]) -> Tls:
    """Return the options in flags and environment. Raises ValueError with a readable text."""

    def read_option(flag: str, variable: str) -> str:
        return str(flags.get(flag) or environment.get(variable, ""))

    authority, ca_directory = read_option("ca-file", "CONSUL_CACERT"), read_option("ca-path", "CONSUL_CAPATH")
    certificate, key = read_option("client-cert", "CONSUL_CLIENT_CERT"), read_option("client-key", "CONSUL_CLIENT_KEY")
    verifies = environment.get("CONSUL_HTTP_SSL_VERIFY", "") not in _FALSE_VALUES
    has_only_files = all(os.path.isfile(path) for path in (authority, certificate, key) if path)
    load = _load_context if has_only_files else _load_context_once
    server_name = read_option("tls-server-name", "CONSUL_TLS_SERVER_NAME")
    with suppress(ValueError):  # The port is optional.
        server_name, _ = split_address(server_name)
    return Tls(load(authority, ca_directory, certificate, key, verifies), server_name.strip("[]"))


def _load_context(authority: str, ca_directory: str, certificate: str, key: str, verifies: bool) -> ssl.SSLContext:
    try:
        context = trusting_context(authority, ca_directory)
    except AuthorityError as error:
        raise ValueError(f"Error loading {'CA File' if error.key == 'ca_file' else 'CA path'}: {error}") from None
    _load_client_certificate(context, certificate, key)
    if not verifies:
        skip_verification(context)
    return context


_load_context_once = functools.cache(_load_context)
"""For pipes, which cannot be read again."""


def _load_client_certificate(context: ssl.SSLContext, certificate: str, key: str) -> None:
    if not certificate and not key:
        return
    if not certificate or not key:
        raise ValueError("both client cert and client key must be provided")
    try:
        use_certificate(context, certificate, key)
    except (ssl.SSLError, OSError, ValueError) as error:
        reason = go_text(error)
        raise ValueError(f"Error loading client certificate {certificate} and key {key}: {reason}") from None
