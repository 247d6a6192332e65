"""The certificates of Gateways in Secrets, and the CAs that they trust in ConfigMaps."""

from typing import Any

from kubernetes_controller.client.informer import Objects
from kubernetes_controller.gateways.objects import ConfigMap, Key, Secret
from mesh.documents.gateway_api.listeners import CA_KEY, read_certificate
from mesh.entries.api_gateways import normalize_certificate
from mesh.entries.direct_responses import authorities_problem
from model.errors import RpcError


class CertificateChecks:
    """Checks both kinds. That is slow and may run in a thread; documents use the version last checked."""

    def __init__(self, secrets: Objects[Secret], config_maps: Objects[ConfigMap]) -> None:
        self._secrets = secrets
        self._config_maps = config_maps
        self._checked_secrets: dict[Key, tuple[Secret, str]] = {}
        """Verified certificates and their problems."""
        self._checked_authorities: dict[Key, tuple[str, str]] = {}

    def certificate_problem(self, key: Key) -> str:
        """Return the problem of a certificate, or ""; each version is verified once."""
        secret = self._secrets.get(key)
        if secret is None:
            self._checked_secrets.pop(key, None)
            return "there is no Secret of type kubernetes.io/tls with this name"
        checked, problem = self._checked_secrets.get(key, (None, ""))
        if checked is None or checked.metadata.resource_version != secret.metadata.resource_version:
            problem = ""
            try:
                normalize_certificate(read_certificate(key[1], secret.data))
            except (RpcError, ValueError) as error:
                problem = str(error)
            self._checked_secrets[key] = secret, problem
        return problem

    def authority_problem(self, key: Key) -> str:
        """Return the problem of the CA certificates in a ConfigMap, or ""."""
        config_map = self._config_maps.get(key)
        text = config_map.data.certificates if config_map is not None else None
        if text is None:
            self._checked_authorities.pop(key, None)
            return f"there is no ConfigMap with this name and a {CA_KEY}"
        if self._checked_authorities.get(key, (None,))[0] != text:
            problem = authorities_problem(text)
            self._checked_authorities[key] = text, problem and f"{CA_KEY} {problem}"
        return self._checked_authorities[key][1]

    def secret_document(self, key: Key, source: Key) -> dict[str, Any]:
        """Return the document of a certificate, with the data of the checked Secret `source`."""
        secret, _ = self._checked_secrets.get(source) or (None, "")
        return {**_document("Secret", key, secret.data if secret else {}), "type": "kubernetes.io/tls"}

    def config_map_document(self, key: Key) -> dict[str, Any]:
        """Return the document for the checked CA certificates of a ConfigMap."""
        return _document("ConfigMap", key, {CA_KEY: self._checked_authorities.get(key, ("",))[0]})


def _document(kind: str, key: Key, data: dict[str, str]) -> dict[str, Any]:
    return {"apiVersion": "v1", "kind": kind, "metadata": {"namespace": key[0], "name": key[1]}, "data": data}
