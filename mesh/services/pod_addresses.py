"""The one rule by which both proxies handle a call to a Pod's own address.

The caller connects to the port of the Pod's proxy, and gives the number that was dialed as the server name. So the
program's own ports get only plain connections, and no proxy waits there to see whether a handshake follows.

The Pod answers with the certificate of its main service. A Pod and its callers do not learn at the same moment that
another service has become the main one, so there is a `HANDOVER` in three steps:

1. The earlier service keeps the address. Callers get a chain for the new one, and accept the certificates of both.
2. The new service gets the address, and the Pod presents its certificate.
3. The earlier service leaves the handover, and callers drop its chain.
"""

from mesh.naming import split_label
from mesh.services.labels import MAIN_SERVICE, SYNTHETIC
from model.structs.catalog import NodeService, ServiceRef

POD_ADDRESS = "pod_address"
"""The setting of the proxies that take such calls. It has the following keys."""
OPEN_PORTS = "open_ports"
"""The ports that bypass the proxy, and are called without TLS."""
UNDECLARED_PORTS = "undeclared_ports"
"""The ports at which the proxy recognizes HTTP."""
NON_HTTP_PORTS = "non_http_ports"
"""The ports for which a Service declares another protocol than HTTP."""
HANDOVER = "handover"
"""The labels of the Pod's recent main services, for some seconds after a change. The first has the address."""
ANY_PORT = "any-port.invalid"
"""The server name of the chain for all numbers that have none of their own."""


def has_pod_address(proxy: NodeService) -> bool:
    """Return whether a proxy's Pod takes such calls."""
    return isinstance((proxy.proxy.config or {}).get(POD_ADDRESS), dict)


def owns_pod_address(proxy: NodeService) -> bool:
    """Return whether such calls are calls to this one of the Pod's services, whose certificate they expect."""
    return has_pod_address(proxy) and (MAIN_SERVICE in (proxy.meta or ()) or bool(list_handover(proxy)))


def list_handover(proxy: NodeService) -> tuple[ServiceRef, ...]:
    """Return the services of the `HANDOVER` of a proxy that `has_pod_address`. Only the controller can begin one."""
    labels = (proxy.proxy.config or {})[POD_ADDRESS].get(HANDOVER)
    if not isinstance(labels, list) or SYNTHETIC not in (proxy.meta or ()):
        return ()
    return tuple(ServiceRef(*split_label(label)) for label in labels if isinstance(label, str))


def list_ports(proxy: NodeService, kind: str) -> frozenset[int]:
    """Return one of the lists of ports of a proxy that `has_pod_address`."""
    ports = (proxy.proxy.config or {})[POD_ADDRESS].get(kind)
    numbers = (port for port in (ports if isinstance(ports, list) else ()) if isinstance(port, int | float))
    return frozenset(int(port) for port in numbers if 0 < port < 1 << 16)
