"""Reads the settings of Linkerd's installation that its policies depend on."""

from typing import Any

from mesh.documents.document import Document
from mesh.documents.draft import Draft
from mesh.entries.workload_policies import condition_problem
from mesh.policies import conditions as keys
from model.parsers.yaml_text import YamlError, parse_yaml
from model.structs.workload_policy import PolicyCondition

CONFIG_MAP, KEY = ("linkerd", "linkerd-config"), "values"
"""The ConfigMap with the settings, and its key."""
_NAMES = ("clusterDomain", "clusterNetworks", "identityTrustDomain")


def has_settings(document: Document) -> bool:
    """Return whether a ConfigMap has Linkerd's settings."""
    data = document.fields.peek("data")
    return document.reference[2:] == CONFIG_MAP and isinstance(data, dict) and KEY in data


def parse_settings(text: str) -> dict[str, str] | None:
    """Return the settings that policies depend on; None if the text is no YAML object."""
    try:
        values: Any = next((item.value for item in parse_yaml(text)), {})
        return {name: str(values[name]) for name in _NAMES if values.get(name)}
    except (YamlError, AttributeError):
        return None


def translate_config_map(document: Document, draft: Draft) -> None:
    """Record the domain of identities, and the networks of the cluster."""
    values = parse_settings(document.fields.mapping("data")[KEY])
    document.fields.ignore()
    if values is None:
        raise document.refuse(f"data.{KEY}", "must be an object in YAML")
    networks = values.get("clusterNetworks", "").replace(",", " ").split()
    condition = PolicyCondition(keys.SOURCE_IP, values=networks)
    if networks and (problem := condition_problem(condition)):
        raise document.refuse(f"data.{KEY}.clusterNetworks", f"is not valid: {problem}")
    settings = draft.definitions.linkerd
    settings.domain = values.get("identityTrustDomain") or values.get("clusterDomain", "cluster.local")
    settings.networks = condition if networks else None
