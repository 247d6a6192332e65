"""The one rule by which both proxies handle a call to a Pod's own address.

The caller connects to the port of the Pod's proxy, and gives the number that was dialed as the server name. So the
program's own ports get only plain connections, and no proxy waits there to see whether a handshake follows.
"""

from mesh.services.labels import MAIN_SERVICE
from model.structs.catalog import NodeService

POD_ADDRESS = "pod_address"
"""The setting of the proxies that take such calls. It has lists of ports."""
OPEN_PORTS = "open_ports"
"""Those that bypass the proxy, and are called without TLS."""
UNDECLARED_PORTS = "undeclared_ports"
"""Those at which the proxy recognizes HTTP."""
NON_HTTP_PORTS = "non_http_ports"
"""Those for which a Service declares another protocol than HTTP."""
ANY_PORT = "any-port.invalid"
"""The server name of the chain for all numbers that have none of their own."""


def has_pod_address(proxy: NodeService) -> bool:
    """Return whether a proxy's Pod takes such calls."""
    return isinstance((proxy.proxy.config or {}).get(POD_ADDRESS), dict)


def owns_pod_address(proxy: NodeService) -> bool:
    """Return whether such calls are calls to this one of the Pod's services, whose certificate they expect."""
    return MAIN_SERVICE in (proxy.meta or ()) and has_pod_address(proxy)


def list_ports(proxy: NodeService, kind: str) -> frozenset[int]:
    """Return one of the lists of a proxy that `has_pod_address`."""
    ports = (proxy.proxy.config or {})[POD_ADDRESS].get(kind)
    numbers = (port for port in (ports if isinstance(ports, list) else ()) if isinstance(port, int | float))
    return frozenset(int(port) for port in numbers if 0 < port < 1 << 16)
