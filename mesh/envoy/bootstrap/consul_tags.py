"""The expressions by which Consul's bootstrap extracts tags from Envoy's metrics, for documents for other tools.

`metric_tags` finds the same tags for a third of the CPU time. But users who have lictor print a bootstrap compare it,
patch it or ship it, and expect these expressions.
"""

_PART = r"[^.]+"
_LEVELS = (
    # For each level of a cluster name: its tag, and its pattern without and with capture; some are optional.
    ("custom_hash", f"(?:{_PART}~)?", f"(?:({_PART})~)?"),
    ("service_subset", rf"(?:{_PART}\.)?", rf"(?:({_PART})\.)?"),
    ("service", rf"{_PART}\.", rf"({_PART})\."),
    ("namespace", rf"{_PART}\.", rf"({_PART})\."),
    ("partition", rf"(?:{_PART}\.)?", rf"(?:({_PART})\.)?"),
    ("datacenter", rf"{_PART}\.", rf"({_PART})\."),
    ("routing_type", rf"{_PART}\.", rf"({_PART})\."),
    ("trust_domain", rf"{_PART}\.", rf"({_PART})\."),
)


def cluster_tags(prefix: str = "") -> dict[str, str]:
    """Like `metric_tags.cluster_tags`; Envoy removes the outer group from the metric's name."""
    start = rf"^cluster\.{prefix}"
    plain = [level[1] for level in _LEVELS]
    expressions = {}
    for level_index, (name, _, marked) in enumerate(_LEVELS):
        levels = [*plain[:level_index], marked, *plain[level_index + 1 :]]
        if name in ("partition", "datacenter"):
            levels[6] = r"internal[^.]*\."
        expressions[name] = rf"{start}({''.join(levels)}consul\.)"
        if name == "datacenter":
            expressions["peer"] = rf"^cluster\.({_PART}\.(?:{_PART}\.)?({_PART})\.external\.{_PART}\.consul\.)"
    for name, end in (("target", 6), ("full_target", 8)):
        target = "".join(plain[:end]).removesuffix(r"\.")
        expressions[name] = rf"{start}(({target})\.{''.join(plain[end:])}consul\.)"
    return expressions
