"""Reads Istio's `gatewayTopology`: how a gateway behind a load balancer learns the addresses of its clients."""

from mesh.documents.document import Document, Fields
from model.parsers.yaml_text import YamlError, parse_yaml
from model.structs.config_entries import MAX_TRUSTED_HOPS, ClientAddressConfig

PROXY_CONFIG = "proxy.istio.io/config"
"""The annotation with Istio's settings for one proxy."""


def read_topology(settings: Fields) -> ClientAddressConfig | None:
    """Read the topology in the settings of a proxy."""
    topology = settings.object("gatewayTopology")
    if topology is None:
        return None
    hops = topology.integer("numTrustedProxies") or 0
    if hops > MAX_TRUSTED_HOPS:
        raise topology.refuse("numTrustedProxies", f"must be at most {MAX_TRUSTED_HOPS}")
    return ClientAddressConfig(proxy_protocol=topology.object("proxyProtocol") is not None, trusted_hops=hops)


def read_annotation(document: Document, text: object = None) -> ClientAddressConfig | None:
    """Read the topology in a Gateway's annotation; `text` is that of its Pods, which takes precedence."""
    text, path = text or document.annotations.get(PROXY_CONFIG), f"annotations[{PROXY_CONFIG}]"
    if text is None:
        return None
    try:
        settings: object = next((item.value for item in parse_yaml(str(text))), {})
    except YamlError as error:
        raise document.refuse(path, f"is not valid YAML: {error}") from None
    if not isinstance(settings, dict):
        raise document.refuse(path, "must be an object")
    return read_topology(document.fields.attach(Fields(settings, path, document)))
