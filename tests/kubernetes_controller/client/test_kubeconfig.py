"""Credentials for the API server, read from `kubectl`'s configuration file."""

from __future__ import annotations

import json
from pathlib import Path

from kubernetes_controller.client.kubeconfig import find_access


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
