r"""Consul's tags of Envoy's metrics, found in their names.

A cluster's metric is `cluster.[VARIANT~][SUBSET.]SERVICE.NAMESPACE.DATACENTER.internal.TRUST_DOMAIN.consul.METRIC`; a
peer's service has its name for the datacenter's, and `external`. Where one Envoy is the proxy of many services, all
that follows the first dot begins with `PROXY~`. Of an expression's groups, Envoy takes the first out of the metric's
name; the second, or else the first, is the tag's value.

Each expression for clusters is searched in every new metric of a cluster, some 200, by an engine that copies its state
at each character after which it could go on in two ways. So they spell out known words and counts, try last what is
rarely there (`??`), and read no further than their tag needs.
"""

import re

from mesh.naming import LABEL_PREFIX_PATTERN, NAMESPACE_PATTERN

OWNER = "[^.~]+~"
"""The prefix of a proxy's names in an Envoy that hosts several proxies."""
SOURCE = r"^(?:cluster|tcp|http)\.(([^.~]+?)(?:-sidecar-proxy)?~)"
"""The label of such a proxy's service."""
SOURCE_NAME = rf"^(?:cluster|tcp|http)\.((?:{LABEL_PREFIX_PATTERN.format('[^/.~]+')})?([^.~]+?)(?:-sidecar-proxy)?~)"
SOURCE_NAMESPACE = rf"^(?:cluster|tcp|http)\.({LABEL_PREFIX_PATTERN.format('([^/.~]+)')})[^.~]+~"
"""The parts of that label; it has no namespace in `default`."""

SHORT_SET = (
    "consul.destination.service",
    "consul.destination.namespace",
    "consul.destination.full_target",
    "consul.upstream.service",
)
"""The tags that give all metrics their usual names, and have the labels that lictor's UI and dashboard read."""

_FIRST_WORDS = re.compile(r"\^\(\?:([a-z|]+)\)(.*)")
_VARIANT = "(?:[^.]+~)??"
_SUBSET = r"(?:[^.~]+\.)??"
_SERVICE = "[^.~]+"
_END = r"\.(?:in|ex)ternal\."
_TRUST_DOMAIN = "(?:[^.]{36}|[^.]+)"
"""Usually a UUID, and matching a fixed length is cheap."""
_PART = "[^.]+"


def cluster_tags(owner: str = "", prefix: str = "", removes_prefix: bool = False) -> dict[str, str]:
    """Return expressions by the name of their tag. `prefix` may precede a cluster's name and belongs to no tag.

    It stays in the metric's name, unless `full_target` `removes_prefix`.
    """
    start, ns = rf"^cluster\.{owner}", NAMESPACE_PATTERN
    service = f"{start}{_VARIANT}{_SUBSET}{_SERVICE}"
    target = rf"(?:{_PART}\.)??{_PART}\.{ns}\.{_PART}"
    kept, removed = ("", prefix) if removes_prefix else (prefix, "")
    return {
        "custom_hash": rf"{start}{prefix}((?:({_PART})~)??{_SUBSET}{_SERVICE}\.{ns})\.{_PART}{_END}",
        "service_subset": rf"{start}{_VARIANT}((?:({_SERVICE})\.)??{_SERVICE}\.{ns})\.{_PART}{_END}",
        "service": rf"{start}{_VARIANT}{_SUBSET}(({_SERVICE})\.{ns})\.{_PART}{_END}",
        "namespace": rf"{service}\.({ns})\.{_PART}{_END}",
        "partition": rf"{service}\.({ns}())\.{_PART}\.internal\.",  # Present but empty.
        "datacenter": rf"{service}\.{ns}\.({_PART})\.internal\.",
        "peer": rf"{start}{_PART}\.{ns}\.({_PART})\.external\.",
        "routing_type": rf"{service}\.{ns}\.{_PART}\.((?:in|ex)ternal)\.",
        "trust_domain": rf"{service}\.{ns}\.{_PART}{_END}({_TRUST_DOMAIN})\.consul\.",
        "target": rf"{start}{prefix}({target}){_END}",
        "full_target": rf"{start}{kept}({removed}({target}{_END}{_TRUST_DOMAIN})\.consul\.)",
    }


def upstream_tags(owner: str = "") -> dict[str, str]:
    """Like `cluster_tags`, for upstream listeners.

    Their metrics are `http.upstream.SERVICE.NAMESPACE.default.DATACENTER.METRIC`.
    """
    start, part = rf"^(?:tcp|http)\.{owner}upstream", _PART
    return {
        "service": rf"{start}(?:_peered)?\.(({part})(?:\.{part})?(?:\.{part})?\.{part}\.)",
        "datacenter": rf"{start}\.({part}(?:\.{part})?(?:\.{part})?\.({part})\.)",
        "peer": rf"{start}_peered\.({part}(?:\.{part})?\.({part})\.)",
        "namespace": rf"{start}(?:_peered)?\.({part}(?:\.({part}))?(?:\.{part})?\.{part}\.)",
        "partition": rf"{start}\.({part}(?:\.{part})?(?:\.({part}))?\.{part}\.)",
    }


def split_by_first_word(expression: str) -> list[str]:
    """Return an expression for each word that one may begin with, as `^(?:tcp|http)` does.

    Envoy searches an expression with a single first word only in the metrics that have it, and any other in all.
    But it then prints the labels in another order than with Consul, so this is only for the short set.
    """
    match = _FIRST_WORDS.fullmatch(expression)
    if match is None:
        return [expression]
    return [f"^{word}{match[2]}" for word in match[1].split("|")]
