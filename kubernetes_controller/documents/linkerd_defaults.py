"""Linkerd's default policies, which are in annotations and in its settings, as documents. Pure."""

import json
from collections.abc import Iterable, Iterator
from typing import Any

from kubernetes_controller.client.objects import Namespace, Resource
from mesh.documents.linkerd import settings
from mesh.services.labels import DEFAULT_INBOUND_POLICY
from model.parsers.yaml_text import YamlError, parse_yaml

CONFIG_MAP, KEY = settings.CONFIG_MAP, settings.KEY
OPEN = "all-unauthenticated"


def is_settings(resource: Resource) -> bool:
    """Return whether a document is Linkerd's ConfigMap."""
    return resource.kind == "ConfigMap" and resource.metadata.key == CONFIG_MAP


def read_policy(values: str) -> str:
    """Return the default policy in Linkerd's settings; for unreadable ones an invalid name, which allows nothing."""
    try:
        parsed: Any = next((item.value for item in parse_yaml(values)), None) or {}
        return str((parsed.get("proxy") or {}).get("defaultInboundPolicy") or OPEN)
    except (YamlError, AttributeError):
        return "unreadable"


def list_documents(
    namespaces: Iterable[Namespace], resources: Iterable[Resource], home: str
) -> Iterator[dict[str, Any]]:
    """Yield a document for each namespace with a default policy, and one for all Pods, which has the cluster's.

    The annotation of lictor's own namespace, `home`, takes the place of Linkerd's settings.
    """
    policies = {item.metadata.name: item.metadata.annotations.get(DEFAULT_INBOUND_POLICY) for item in namespaces}
    installed = (read_policy(item.spec.get(KEY, "")) for item in resources if is_settings(item))
    common = policies.pop(home, None) or next(installed, OPEN)
    yield _compose("Pod", home, "inbound-policy", {} if common == OPEN else {DEFAULT_INBOUND_POLICY: common})
    for name, policy in policies.items():
        if policy is not None:
            yield _compose("Namespace", name, name, {DEFAULT_INBOUND_POLICY: policy})


def list_settings(resources: Iterable[Resource]) -> Iterator[dict[str, Any]]:
    """Yield Linkerd's ConfigMap, if it is readable, with only the settings that policies depend on."""
    for item in filter(is_settings, resources):
        if (values := settings.parse_settings(item.spec.get(KEY, ""))) is not None:
            yield {**_compose("ConfigMap", *CONFIG_MAP, {}), "data": {KEY: json.dumps(values)}}


def _compose(kind: str, namespace: str, name: str, annotations: dict[str, str]) -> dict[str, Any]:
    metadata = {"name": name, "namespace": namespace, "annotations": annotations}
    return {"apiVersion": "v1", "kind": kind, "metadata": metadata}
