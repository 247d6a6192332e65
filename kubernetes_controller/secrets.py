"""Secrets that the manifests create empty, and the first process fills.

They are part of what is applied, so they are deleted with it, and no secret is ever in the manifests.
"""

import base64
from collections.abc import Callable

from kubernetes_controller.client.api import KubernetesApi, KubernetesError

MAX_ATTEMPTS = 20


async def ensure_secret(
    api: KubernetesApi, namespace: str, name: str, generate: Callable[[], dict[str, str]], required_key: str
) -> dict[str, str]:
    """Return the data of a Secret, generating it if `required_key` is missing.

    Concurrent callers get the same data. Raises KubernetesError, including when the Secret does not exist.
    """
    path = f"/api/v1/namespaces/{namespace}/secrets/{name}"
    for attempt in range(MAX_ATTEMPTS):
        secret = await api.get(path)
        data = {key: base64.b64decode(value).decode() for key, value in (secret.get("data") or {}).items()}
        if required_key in data:
            return data
        filled_data = {**generate(), **data}
        secret["data"] = {key: base64.b64encode(value.encode()).decode() for key, value in filled_data.items()}
        try:
            await api.replace(path, secret)
            return filled_data
        except KubernetesError as error:
            if error.status != 409 or attempt == MAX_ATTEMPTS - 1:
                raise
    raise AssertionError("unreachable")
