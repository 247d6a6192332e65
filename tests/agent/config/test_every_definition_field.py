"""Every field that the definition of a check or a service accepts is read by some code that acts on it."""

import ast

import pytest

from model.structs import catalog
from tests.support.tools import ROOT

CHECK_CODE = ("agent/checks", "agent/services", "agent/config/definitions", "model/dead_services")
PROXY_CODE = ("mesh/services", "mesh/snapshot", "agent/proxies", "agent/services", "agent/cli/commands/connect")
WITHOUT_EFFECT = {"proxy_http", "proxy_grpc", "peer_meta", "ingress_hosts"}
"""Consul sets these itself, for exposed checks, imported services and gateways."""


def list_read_attributes(modules):
    """Goes by names, so it misses a field whose name another object has, too."""
    patterns = [module + suffix for module in modules for suffix in (".py", "/**/*.py")]
    trees = (ast.parse(path.read_text()) for pattern in patterns for path in ROOT.glob(pattern))
    return {node.attr for tree in trees for node in ast.walk(tree) if isinstance(node, ast.Attribute)}


@pytest.mark.parametrize(
    ("structs", "modules"),
    [
        (("CheckType", "ServiceDefinition", "ServiceConnect"), CHECK_CODE),
        (("ConnectProxyConfig", "Upstream", "ExposeConfig", "ExposePath", "TransparentProxyConfig"), PROXY_CODE),
    ],
)
def test_every_field_is_read(structs, modules):
    fields = {field for name in structs for field in getattr(catalog, name).__struct_fields__}
    unread = fields - list_read_attributes(modules) - WITHOUT_EFFECT
    assert not unread
