"""Describes the agent's gRPC ports to `connect envoy`, whose token usually may not read the agent's configuration."""

import importlib.util
from typing import Any

from agent.config.addresses import is_ip_address
from agent.config.settings import Config
from agent.proxies.envoy_binary import ENVOY_SUPPORT_MISSING, advise_installation
from rpc.contexts import AuthorityError, read_authorities

DESCRIPTION = {"Ports": [{"Addresses": list[str], "Port": int, "TLS": bool, "Authorities": str}], "Problem": str}
"""The form of the result of `describe_ports`."""


def describe_ports(config: Config, mesh_roots: str) -> dict[str, Any]:
    """Return the open gRPC ports, and why the agent cannot configure any Envoy ("" if it can). Reads files.

    `mesh_roots` are the CAs (PEM) of the certificate from `auto_encrypt`.
    """
    ports = []
    plain, secure = (list(filter(is_ip_address, hosts)) for hosts in (config.grpc_addrs, config.grpc_tls_addrs))
    if config.ports.grpc > 0 and plain:
        ports.append({"Addresses": plain, "Port": config.ports.grpc, "TLS": False, "Authorities": ""})
    tls = config.tls.grpc
    if config.ports.grpc_tls > 0 and secure and (tls.cert_file or tls.use_auto_cert):
        roots = _read_authorities(tls.ca_file, tls.ca_path) if tls.cert_file else mesh_roots
        ports.append({"Addresses": secure, "Port": config.ports.grpc_tls, "TLS": True, "Authorities": roots})
    is_supported = importlib.util.find_spec("envoy") is not None
    return {"Ports": ports, "Problem": "" if is_supported else ENVOY_SUPPORT_MISSING + advise_installation()}


def _read_authorities(ca_file: str, ca_path: str) -> str:
    """Return only the CA certificates in the files, which may also contain keys; none from a file that is unusable."""
    try:
        return "".join(read_authorities(ca_file, ca_path))
    except AuthorityError:
        return ""
