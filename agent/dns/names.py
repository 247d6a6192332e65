"""Parse names under the domain. Pure.

<node>.node[.<dc>]            <tag>.<name>.service[.<dc>]     _<name>._<tag|tcp>[.service][.<dc>]
<name>.connect[.<dc>]         <query>.query[.<dc>]            <hex>.addr[.<dc>]      <name>.virtual[.<peer>]
<port>.port.<name>.service    _<port>._tcp.<name>.service     _<query>._<any>.query[.<dc>]
<name>.ingress[.<dc>]         <name>.api-gateway[.<dc>]

After node, service, connect, ingress and api-gateway, a datacenter may be written <dc>.dc; after node, service and
virtual, a peer <peer>.peer.
"""

from typing import NamedTuple

KINDS = ("service", "connect", "ingress", "api-gateway", "node", "query", "addr", "virtual")


class ParsedName(NamedTuple):
    """A parsed name. `kind` is one of KINDS, "apex" for the zone itself, "empty" for an existing name without records,
    or "" for one that does not exist.
    """

    kind: str
    name: str = ""
    tag: str = ""
    datacenter: str = ""
    peer: str = ""
    port: str = ""
    """The requested named port of the service."""
    fallback_tag: str = ""
    """The same labels read as a tag, as Consul 1.16 does; used if no instance has that port."""


def parse(labels: list[str], own_datacenter: str) -> ParsedName:
    """Parse the labels before the domain."""
    if not labels:
        return ParsedName("apex")
    lower = [label.lower() for label in labels]
    for position in range(len(lower) - 1, max(-1, len(lower) - 4), -1):
        if lower[position] in KINDS and position >= 0:
            scope, qualifier = lower[position + 1 :], lower[position + 2 :]
            if qualifier == ["dc"] and lower[position] not in ("query", "virtual"):
                scope = scope[:1]
            elif qualifier == ["peer"] and lower[position] in ("service", "node"):
                return _parse_kind(lower[position], labels[:position], own_datacenter)._replace(peer=scope[0])
            elif qualifier == ["peer"] and lower[position] == "virtual":
                scope = scope[:1]
            if len(scope) > 1:
                return ParsedName("")
            if lower[position] == "virtual" and labels[:position]:
                return ParsedName("virtual", labels[position - 1], "", own_datacenter, peer=scope[0] if scope else "")
            datacenter = scope[0] if scope else own_datacenter
            return _parse_kind(lower[position], labels[:position], datacenter)
    if len(lower) in (2, 3) and lower[0].startswith("_") and lower[1].startswith("_"):
        datacenter = lower[2] if len(lower) == 3 else own_datacenter
        return _parse_srv(labels[:2], datacenter)
    return ParsedName("")


def _parse_kind(kind: str, labels: list[str], datacenter: str) -> ParsedName:
    if not labels:
        return ParsedName("")
    if kind == "node" and len(labels) == 2 and labels[0].startswith("_") and labels[1].startswith("_"):
        return ParsedName("empty")
    if kind == "query" and len(labels) > 1 and labels[0].startswith("_") and labels[-1].startswith("_"):
        return ParsedName(kind, ".".join(labels[:-1])[1:], "", datacenter)  # The usual form of SRV names.
    if kind in ("node", "query"):
        return ParsedName(kind, ".".join(labels), "", datacenter)
    if kind == "addr":
        return ParsedName(kind, labels[0].lower(), "", datacenter) if len(labels) == 1 else ParsedName("")
    if kind in ("connect", "ingress", "api-gateway"):
        if labels[0].startswith("_") and len(labels) == 2:
            return ParsedName("")
        return ParsedName(kind, labels[-1], "", datacenter)
    if len(labels) == 2 and labels[0].startswith("_") and labels[1].startswith("_"):
        return _parse_srv(labels, datacenter)
    preceding = [label.lower() for label in labels[-3:-1]]
    if len(preceding) == 2 and preceding[1] == "port":  # As in newer Consul versions.
        tag, fallback_tag = ".".join(labels[:-3]), ".".join(labels[:-1])
        return ParsedName("service", labels[-1], tag, datacenter, port=preceding[0], fallback_tag=fallback_tag)
    if len(labels) == 3 and preceding[0].startswith("_") and preceding[1] == "_tcp":  # As in RFC 2782.
        return ParsedName("service", labels[-1], "", datacenter, port=preceding[0][1:])
    return ParsedName("service", labels[-1], ".".join(labels[:-1]), datacenter)


def _parse_srv(labels: list[str], datacenter: str) -> ParsedName:
    tag = labels[1][1:]
    if tag.lower() == "tcp":
        tag = ""
    return ParsedName("service", labels[0][1:], tag, datacenter)
