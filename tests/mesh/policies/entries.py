"""Workload policies for tests, in the form of the HTTP API."""

from typing import Any

from mesh.intentions import find_intention
from mesh.policies.summaries import summarize
from model.go.weak_decode import decode_weakly
from model.structs.workload_policy import WorkloadPolicyConfigEntry

_OF_AUTHORIZATION = ("DryRun", "Extension", "IsFallback", "Ports")


def rule(*alternatives: dict[str, str]) -> dict[str, Any]:
    """A rule with all these conditions, each with one value; `!` before a key negates it."""
    conditions = [
        {"Key": key.lstrip("!"), "NotValues" if key.startswith("!") else "Values": [value]}
        for alternative in alternatives
        for key, value in alternative.items()
    ]
    return {"Conditions": conditions}


def policy(name: str, action: str = "", *rules: dict[str, Any], **fields: Any) -> dict[str, Any]:
    """An entry; with an action, it has an authorization."""
    inner = {key: fields.pop(key) for key in _OF_AUTHORIZATION if key in fields}
    authorization = {"Authorization": {"Action": action, "Rules": list(rules), **inner}} if action else {}
    return {"Kind": "workload-policy", "Name": name, **authorization, **fields}


def decoded(raw: dict[str, Any]) -> WorkloadPolicyConfigEntry:
    """An entry as a struct."""
    return decode_weakly(WorkloadPolicyConfigEntry, raw)


def allows(ordered, source, destination, default_allow, peer="") -> bool:
    """Whether intentions alone allow all calls of a source."""
    return summarize(find_intention(ordered, source, destination, peer), default_allow) is True
