"""The Secrets of the installation, which the first process that needs one creates and fills."""

import base64
import logging
import time
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Any

from kubernetes_controller.client.api import KubernetesApi, KubernetesError
from kubernetes_controller.kept_objects import object_path, read_or_create
from mesh.identity.agent_ca import CertificateAndKey, extend_authority
from mesh.identity.certificates import CertificateError, load_certificates

log = logging.getLogger("lictor.kubernetes")

MAX_ATTEMPTS = 20
CA, CA_KEY = "ca.crt", "ca.key"
TRUST_SECRET, TRUST = "lictor-mesh-ca", "export"
"""The Secret with the mesh's trust domain, roots and keys, and its only key."""
RULES_SECRET = "lictor-manual-rules"
"""The Secret with a copy of the intentions and workload policies that have no documents."""
VALIDITY_DAYS = 36_500
RENEWAL_DAYS = 3650
"""A CA with less than these left is renewed at a process's start, so that none ends while a process runs."""
WEBHOOK_CA_NAME = "lictor webhook"
_GENERATED_NAMES = ("CN=Consul Agent CA ", f"CN={WEBHOOK_CA_NAME}")


def renew_authority(data: dict[str, str], now: float) -> dict[str, str]:
    """Return the data of a Secret with a CA that lasts. One that an operator has put there is left alone."""
    try:
        root, *others = load_certificates(data.get(CA, ""))
        is_generated = not others and root.subject.rfc4514_string().startswith(_GENERATED_NAMES)
        if not is_generated or root.not_valid_after_utc.timestamp() > now + RENEWAL_DAYS * 86400:
            return data
        return {**data, CA: extend_authority(CertificateAndKey(data[CA], data.get(CA_KEY, "")), now, VALIDITY_DAYS)}
    except CertificateError:
        return data


def decode_secret(secret: Mapping[str, Any]) -> dict[str, str]:
    """Return the data of a Secret as text."""
    return {key: base64.b64decode(value).decode() for key, value in (secret.get("data") or {}).items()}


def encode_secret(data: Mapping[str, str]) -> dict[str, str]:
    """Return the `data` of a Secret."""
    return {key: base64.b64encode(value.encode()).decode() for key, value in data.items()}


async def ensure_secret(
    api: KubernetesApi,
    namespace: str,
    name: str,
    provide: Callable[[], Awaitable[Mapping[str, str]]],
    required_keys: Collection[str],
) -> dict[str, str]:
    """Return the data of a Secret. If a required key is missing, `provide` adds to it; else its CA is renewed if due.

    Concurrent callers get the same data. Raises KubernetesError.
    """
    path = object_path("Secret", namespace, name)
    for attempt in range(MAX_ATTEMPTS):
        secret = await read_or_create(api, "Secret", namespace, name)
        data = decode_secret(secret)
        is_filled = data.keys() >= set(required_keys)
        filled_data = renew_authority(data, time.time()) if is_filled else {**await provide(), **data}
        if filled_data == data:
            return data
        secret["data"] = encode_secret(filled_data)
        try:
            await api.replace(path, secret)
            return filled_data
        except KubernetesError as error:
            if error.status != 409 and is_filled:
                log.warning("cannot store the renewed CA: secret=%s error=%s", name, error)
                return filled_data
            if error.status != 409 or attempt == MAX_ATTEMPTS - 1:
                raise
    raise AssertionError("unreachable")
