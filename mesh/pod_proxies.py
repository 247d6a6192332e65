"""One Envoy for all Pods of a node: the messages from its relay to the agent that configures it.

The relay forwards Envoy's messages, and in between declares which proxies that Envoy hosts. The first byte of a message
distinguishes the two kinds. The agent's responses are for Envoy, and are forwarded unchanged, except for its notices to
the relay.
"""

from typing import NamedTuple

import msgspec

from mesh import naming
from model.namespaces import Stored, is_valid_name, stored

METHOD = "/lictor.mesh.PodProxies/DeltaAggregatedResources"
MAX_PROXIES = 2000
"""Maximum proxies per Envoy; Kubernetes is designed for 110 Pods per node."""
NOTICES_HEADER = "x-lictor-notices"
"""The request header of a relay that understands notices. That of release 0.8 would pass them on to Envoy."""
_ENVOY, _PROXIES = b"E", b"P"
_NOTICE = b"\0"
"""The first byte of a notice. No protobuf message begins with it."""


class Network(NamedTuple):
    """A network namespace that is not Envoy's own."""

    path: str
    """Its file."""
    ipv6: bool = False
    """Whether it has IPv6."""


class PodProxy(msgspec.Struct, frozen=True, omit_defaults=True):
    """The proxy of one Pod, as registered in the catalog."""

    proxy_id: str
    node: str
    """Its node in the catalog."""
    token: str
    """Authorizes the proxy: it gets no more data than this token may read."""
    network: Network
    """The Pod's network namespace, in which the proxy listens and connects."""
    namespace: Stored = ""
    """Its namespace in the catalog."""
    pod: str = ""
    """Its `mesh.services.labels.pod_key`, by which the Pod's other registrations are found."""

    @property
    def label(self) -> str:
        """Its name among the proxies of all namespaces."""
        return naming.service_label(self.proxy_id, self.namespace)

    def __repr__(self) -> str:  # Without the token.
        return f"PodProxy({self.label!r}, {self.node!r}, {self.network.path!r})"


class Notice(msgspec.Struct, frozen=True):
    """A message from the agent to the relay."""

    refused: list[str] = []
    """The labels of the proxies whose tokens are refused. The agent repeats them for as long as that lasts."""


def encode_refusals(labels: list[str]) -> bytes:
    """Encode the notice that the tokens of some proxies are refused. Only for a relay that sent `NOTICES_HEADER`."""
    return _NOTICE + msgspec.json.encode(Notice(labels))


def decode_notice(response: bytes) -> Notice | None:
    """Return the notice in a response of the agent; None if the response is for Envoy. An invalid one is empty."""
    if not response.startswith(_NOTICE):
        return None
    try:
        return msgspec.json.decode(response[1:], type=Notice)
    except (ValueError, RecursionError):
        return Notice()


def wrap_envoy_message(message: bytes) -> bytes:
    """Wrap a message of Envoy for the agent."""
    return _ENVOY + message


def encode_proxies(proxies: list[PodProxy]) -> bytes:
    """Encode the list of proxies that the Envoy hosts from now on."""
    return _PROXIES + msgspec.json.encode(proxies)


def decode_message(message: bytes) -> bytes | list[PodProxy]:
    """Decode either kind of message. Raises ValueError for anything else."""
    kind, payload = message[:1], message[1:]
    if kind == _ENVOY:
        return payload
    if kind != _PROXIES:
        raise ValueError("neither a message of Envoy nor a list of proxies")
    try:
        proxies = msgspec.json.decode(payload, type=list[PodProxy])
    except msgspec.DecodeError as error:
        raise ValueError(str(error)) from None
    except RecursionError:
        raise ValueError("not a list of proxies") from None
    if len(proxies) > MAX_PROXIES:
        raise ValueError(f"more than {MAX_PROXIES} proxies")
    if len({proxy.node for proxy in proxies}) > 1:  # The agent watches the catalog for each node.
        raise ValueError("proxies of more than one node")
    if any(proxy.namespace and not is_valid_name(stored(proxy.namespace)) for proxy in proxies):
        raise ValueError("a proxy's namespace is invalid; default must be omitted")
    return proxies
