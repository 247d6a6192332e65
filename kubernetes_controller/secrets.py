"""Secrets that the manifests create empty, and the first process fills.

They are part of what is applied, so they are deleted with it, and no secret is ever in the manifests.
"""

import base64
import logging
import time
from collections.abc import Callable

from kubernetes_controller.client.api import KubernetesApi, KubernetesError
from mesh.identity.agent_ca import CertificateAndKey, extend_authority
from mesh.identity.certificates import CertificateError, load_certificates

log = logging.getLogger("lictor.kubernetes")

MAX_ATTEMPTS = 20
CA, CA_KEY = "ca.crt", "ca.key"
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


async def ensure_secret(
    api: KubernetesApi, namespace: str, name: str, generate: Callable[[], dict[str, str]], required_key: str
) -> dict[str, str]:
    """Return the data of a Secret, generating it if `required_key` is missing, and renewing its CA if that is due.

    Concurrent callers get the same data. Raises KubernetesError, including when the Secret does not exist.
    """
    path = f"/api/v1/namespaces/{namespace}/secrets/{name}"
    for attempt in range(MAX_ATTEMPTS):
        secret = await api.get(path)
        data = {key: base64.b64decode(value).decode() for key, value in (secret.get("data") or {}).items()}
        filled_data = renew_authority(data, time.time()) if required_key in data else {**generate(), **data}
        if filled_data == data:
            return data
        secret["data"] = {key: base64.b64encode(value.encode()).decode() for key, value in filled_data.items()}
        try:
            await api.replace(path, secret)
            return filled_data
        except KubernetesError as error:
            if error.status != 409 and required_key in data:
                log.warning("cannot store the renewed CA: secret=%s error=%s", name, error)
                return filled_data
            if error.status != 409 or attempt == MAX_ATTEMPTS - 1:
                raise
    raise AssertionError("unreachable")
