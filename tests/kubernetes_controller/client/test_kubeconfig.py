"""Credentials for the API server, read from `kubectl`'s configuration file."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from kubernetes_controller.client.kubeconfig import AccessError, find_access, read_kubeconfig


def test_a_token_that_is_kept_in_a_file_is_read_whenever_it_is_needed(tmp_path: Path) -> None:
    token = tmp_path / "token"
    token.write_text("first\n")
    found = {
        "current-context": "a",
        "contexts": [{"name": "a", "context": {"cluster": "b", "user": "c", "namespace": "d"}}],
        "clusters": [{"name": "b", "cluster": {"server": "https://10.0.0.1:6443/"}}],
        "users": [{"name": "c", "user": {"tokenFile": "token", "token": "old"}}],  # Relative to the file itself.
    }
    (tmp_path / "config").write_text(json.dumps(found))
    access = find_access(str(tmp_path / "config"), {})
    assert (access.url, access.namespace, access.token()) == ("https://10.0.0.1:6443", "d", "first")
    token.write_text("second\n")
    assert access.token() == "second"


def write_kubeconfig(directory: Path, user: dict[str, Any]) -> Path:
    config = {
        "current-context": "a",
        "contexts": [{"name": "a", "context": {"cluster": "b", "user": "c"}}],
        "clusters": [{"name": "b", "cluster": {"server": "https://kubernetes.example"}}],
        "users": [{"name": "c", "user": user}],
    }
    (directory / "config").write_text(json.dumps(config, indent="\t"))  # Valid JSON, but not YAML.
    return directory / "config"


@pytest.mark.parametrize("user", [{"token": "t", "tokenFile": "missing"}, {"token": "t", "exec": None}])
def test_a_token_is_used_if_the_user_has_nothing_better(tmp_path: Path, user: dict[str, Any]) -> None:
    assert read_kubeconfig(write_kubeconfig(tmp_path, user)).token() == "t"


@pytest.mark.parametrize(
    ("user", "reason"),
    [
        ({"exec": {"command": "login"}}, "logs in through another program"),
        ({"tokenFile": "missing"}, "No such file"),
        ({"client-certificate": "missing"}, "No such file"),
    ],
)
def test_credentials_that_cannot_be_used_are_rejected(tmp_path: Path, user: dict[str, Any], reason: str) -> None:
    with pytest.raises(AccessError, match=reason):
        read_kubeconfig(write_kubeconfig(tmp_path, user))
