"""Parse names under the domain. Pure.

<node>.node[.<dc>]            <tag>.<name>.service[.<dc>]     _<name>._<tag|tcp>[.service][.<dc>]
<name>.connect[.<dc>]         <query>.query[.<dc>]            <hex>.addr[.<dc>]      <name>.virtual[.<peer>]
<port>.port.<name>.service    _<port>._tcp.<name>.service     _<query>._<any>.query[.<dc>]
<name>.ingress[.<dc>]         <name>.api-gateway[.<dc>]       ipv6.<name>.virtual

After node, service, connect, ingress and api-gateway, a datacenter may be written <dc>.dc; after node, service and
virtual, a peer <peer>.peer.

Once namespaces are enabled, these may follow service, connect, ingress, api-gateway and virtual:

[.<namespace>.ns][.default.ap][.<dc>.dc|.<peer>.peer]         .<namespace>.<dc>, after virtual .<namespace>.<peer>

After service, a sameness group is written <group>.sg, before or after the namespace and the partition.
"""

from collections.abc import Callable
from typing import NamedTuple

from model.namespaces import DEFAULT_NAMESPACE, is_valid_name, partition_problem

KINDS = ("service", "connect", "ingress", "api-gateway", "node", "query", "addr", "virtual")
_NAMESPACED_KINDS = ("service", "connect", "ingress", "api-gateway", "virtual")
_QUALIFIERS = ("ns", "ap", "dc", "peer")
_GROUP = "sg"
IPV6_TAG = "ipv6"
"""Adds an AAAA record to a virtual name. The plain name has none, since transparent proxies know only IPv4 ones."""


class ParsedName(NamedTuple):
    """A parsed name. `kind` is one of KINDS, "apex" for the zone itself, or "" for a name that does not exist."""

    kind: str
    name: str = ""
    tag: str = ""
    datacenter: str = ""
    peer: str = ""
    port: str = ""
    """The requested named port of the service."""
    fallback_tag: str = ""
    """The same labels read as a tag, as Consul 1.16 does; used if no instance has that port."""
    namespace: str = ""
    """The namespace as spelled, if the name has one."""
    sameness_group: str = ""

    @property
    def is_parent(self) -> bool:
        """Whether it may also be the end of a longer name, as `_tcp.service` and `port.web.service` are."""
        if self.tag:
            return self.tag.lower() in ("port", "_tcp")
        return self.name.startswith("_") and self.name != "_" and "." not in self.name and not self.port


def parse(labels: list[str], own_datacenter: str) -> ParsedName:
    """Parse the labels before the domain, as in a cluster without namespaces."""
    if not labels:
        return ParsedName("apex")
    lower = [label.lower() for label in labels]
    if kinds := [position for position, label in enumerate(lower) if label in KINDS]:
        end = kinds[-1]
        return _parse_in_scope(lower[end], labels[:end], lower[end + 1 :], own_datacenter)
    if underscored := [position for position, label in enumerate(lower) if label.startswith("_")]:
        end = max(underscored[:2]) + 1  # `service` may be left out after `_<name>` or `_<name>._<tag>`.
        return _parse_in_scope("service", labels[:end], lower[end:], own_datacenter)
    return ParsedName("")


def _parse_in_scope(kind: str, labels: list[str], scope: list[str], own_datacenter: str) -> ParsedName:
    """Parse the labels before a kind. `scope` has those after it, in lower case."""
    match kind, scope:
        case (_, []) | ("virtual", [_, "dc"]):  # Virtual addresses are always those of this datacenter.
            datacenter, peer = own_datacenter, ""
        case ("virtual", [peer]) | ("service" | "node" | "virtual", [peer, "peer"]):
            datacenter = own_datacenter
        case (_, [datacenter]) | ("addr", [datacenter, *_]):  # An address is the same in any scope.
            peer = ""
        case (_, [datacenter, "dc"]) if kind != "query":
            peer = ""
        case _:
            return ParsedName("")
    if kind == "virtual" and labels:
        return _parse_virtual(labels, datacenter, peer)
    parsed = _parse_kind(kind, labels, datacenter)
    return parsed._replace(peer=peer) if peer else parsed


def parse_with_namespaces(labels: list[str], own_datacenter: str, prefer_namespace: bool = False) -> ParsedName:
    """Parse the labels before the domain. With `prefer_namespace`, a single label after the kind is no datacenter."""
    lower = [label.lower() for label in labels]
    end, qualifiers = _split_qualifiers(lower, prefer_namespace)
    if not qualifiers:
        return parse(labels, own_datacenter)
    kind, namespace = lower[end - 1], qualifiers.pop("ns", "")
    if partition_problem(qualifiers.pop("ap", "")) or (namespace and not is_valid_name(namespace)):
        return ParsedName("")
    if kind not in _NAMESPACED_KINDS and namespace not in ("", DEFAULT_NAMESPACE):
        return ParsedName("")
    datacenter, peer = qualifiers.get("dc", own_datacenter), qualifiers.get("peer", "")
    if peer and ("dc" in qualifiers or kind not in ("service", "node", "virtual")):
        return ParsedName("")
    if kind == "virtual":
        return _parse_virtual(labels[: end - 1], datacenter, peer)._replace(namespace=namespace)
    return _parse_kind(kind, labels[: end - 1], datacenter)._replace(peer=peer, namespace=namespace)


def parse_with_group(labels: list[str], parse_rest: Callable[[list[str]], ParsedName]) -> ParsedName:
    """Parse labels that may name a sameness group; `parse_rest` is given the others."""
    end = len(labels)
    while end > 3 and labels[end - 1].lower() in ("ns", "ap"):
        end -= 2
    if end > 3 and labels[end - 1].lower() == _GROUP and (group := labels[end - 2].lower()) not in KINDS:
        parsed = parse_rest(labels[: end - 2] + labels[end:])
        if parsed.kind == "service" and not parsed.peer and is_valid_name(group):
            return parsed._replace(sameness_group=group)
    return parse_rest(labels)


def make_descendant(labels: list[str], own_datacenter: str) -> list[str]:
    """Return the labels of a service's name below the end of a name, such as `service.dc1` or `peer`."""
    first = labels[0].lower()
    if first in KINDS or first.startswith("_"):
        return ["_any", *labels]
    if first in (*_QUALIFIERS, _GROUP):
        return ["any", "service", own_datacenter if first == "dc" else DEFAULT_NAMESPACE, *labels]
    return ["any", "service", *labels]


def _split_qualifiers(lower: list[str], prefer_namespace: bool) -> tuple[int, dict[str, str]]:
    """Return the number of labels up to the kind, and what follows it; nothing if `parse` reads the name alone.

    A namespace may be named like a kind, so the labelled form is tried first.
    """
    end, qualifiers = len(lower), dict[str, str]()
    while end > 3 and lower[end - 1] in _QUALIFIERS and lower[end - 1] not in qualifiers:
        qualifiers[lower[end - 1]] = lower[end - 2]
        end -= 2
        if lower[end - 1] == "virtual" or (lower[end - 1] in KINDS and ("ns" in qualifiers or "ap" in qualifiers)):
            return end, qualifiers
    end = next((end for end in range(len(lower), max(1, len(lower) - 3), -1) if lower[end - 1] in KINDS), 0)
    kind, scope = lower[end - 1] if end else "", lower[end:]
    if kind in _NAMESPACED_KINDS and len(scope) == 2 and scope[1] not in _QUALIFIERS:
        return end, {"ns": scope[0], "peer" if kind == "virtual" else "dc": scope[1]}
    if kind in _NAMESPACED_KINDS and len(scope) == 1 and prefer_namespace and kind != "virtual":
        return end, {"ns": scope[0]}
    return 0, {}


def service_suffix(namespace: str, datacenter: str) -> str:
    """Return what follows the name of a service in a spelled namespace; "" for a cluster without namespaces."""
    if not namespace:
        return f"service.{datacenter}"
    is_ambiguous = namespace in KINDS or datacenter in (*KINDS, *_QUALIFIERS, _GROUP)
    return f"service.{namespace}.ns.{datacenter}.dc" if is_ambiguous else f"service.{namespace}.{datacenter}"


def _parse_virtual(labels: list[str], datacenter: str, peer: str) -> ParsedName:
    """Labels before the service's name are ignored, as by Consul, except for IPV6_TAG."""
    tag = IPV6_TAG if len(labels) == 2 and labels[0].lower() == IPV6_TAG else ""
    return ParsedName("virtual", labels[-1], tag, datacenter, peer)


def _parse_kind(kind: str, labels: list[str], datacenter: str) -> ParsedName:
    if not labels:
        return ParsedName("")
    if kind == "query" and len(labels) > 1 and labels[0].startswith("_") and labels[-1].startswith("_"):
        return ParsedName(kind, ".".join(labels[:-1])[1:], "", datacenter)  # The usual form of SRV names.
    if kind in ("node", "query"):
        return ParsedName(kind, ".".join(labels), "", datacenter)
    if kind == "addr":
        return ParsedName(kind, labels[0].lower(), "", datacenter) if len(labels) == 1 else ParsedName("")
    if kind in ("connect", "ingress", "api-gateway"):
        return ParsedName(kind, labels[-1], "", datacenter)
    if len(labels) == 2 and labels[0].startswith("_") and labels[1].startswith("_"):
        return _parse_srv(labels, datacenter)
    preceding = [label.lower() for label in labels[-3:-1]]
    if len(preceding) == 2 and preceding[1] == "port":  # As in newer Consul versions.
        tag, fallback_tag = ".".join(labels[:-3]), ".".join(labels[:-1])
        return ParsedName("service", labels[-1], tag, datacenter, port=preceding[0], fallback_tag=fallback_tag)
    if len(labels) == 3 and preceding[0].startswith("_") and preceding[1] == "_tcp":  # As in RFC 2782.
        fallback_tag = ".".join(labels[:-1])
        return ParsedName("service", labels[-1], "", datacenter, port=preceding[0][1:], fallback_tag=fallback_tag)
    return ParsedName("service", labels[-1], ".".join(labels[:-1]), datacenter)


def _parse_srv(labels: list[str], datacenter: str) -> ParsedName:
    tag = labels[1][1:]
    if tag.lower() == "tcp":
        tag = ""
    return ParsedName("service", labels[0][1:], tag, datacenter)
