"""The definitions of documents name the fields that the servers read."""

from __future__ import annotations

from typing import Any

import pytest

from kubernetes_controller.manifests.schemas import field_name, spec_schema
from mesh.documents.consul import RESOURCES
from model.go.weak_decode import WeakError
from model.parsers.config_entry_input import parse_entry


def filled(schema: dict[str, Any]) -> Any:
    """A value that has every field once."""
    if schema.get("type") == "array":
        return [filled(schema["items"])]
    if schema.get("type") == "object":
        named = {name: filled(one) for name, one in schema.get("properties", {}).items()}
        return {"web": filled(schema["additionalProperties"])} if "additionalProperties" in schema else named
    return {"string": "", "integer": 1, "number": 1.5, "boolean": True}.get(schema.get("type", ""), "10s")


@pytest.mark.parametrize("kind", RESOURCES)
def test_the_servers_know_every_field(kind: str) -> None:
    spec = filled(spec_schema(kind))
    assert len(spec) > 1 and (spec.pop("destination") if kind == "ServiceIntentions" else True)
    assert parse_entry({"Kind": RESOURCES[kind], **spec})
    with pytest.raises(WeakError, match="misspelt"):
        parse_entry({"Kind": RESOURCES[kind], **spec, "misspelt": 1})


def test_field_names_match_consul_k8s() -> None:
    names = ("TLSMinVersion", "JWT", "ExternalSNI", "SourceIP", "JSONWebKeySet", "MutualTLSMode", "HTTP", "CAFile")
    assert [field_name(name) for name in names] == [
        *("tlsMinVersion", "jwt", "externalSNI", "sourceIP", "jsonWebKeySet", "mutualTLSMode", "http", "caFile")
    ]
    listed = spec_schema("ServiceIntentions")["properties"]["sources"]
    assert listed["description"]
    sources = listed["items"]["properties"]
    assert sources["permissions"]["items"]["properties"]["http"]["properties"]["pathPrefix"] == {"type": "string"}
