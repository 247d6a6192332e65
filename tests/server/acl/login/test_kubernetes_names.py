"""The name that a Kubernetes service account has in binding rules."""

import json

import pytest

from server.acl.login import kubernetes
from server.acl.login.http_request import HttpResponse
from server.acl.login.identity import ServiceAccount


@pytest.mark.parametrize(("annotations", "name"), [({}, "web"), ({kubernetes.NAME_ANNOTATION: ""}, "")])
def test_even_an_empty_annotation_replaces_the_name(annotations: dict[str, str], name: str) -> None:
    response = HttpResponse(200, {}, json.dumps({"metadata": {"annotations": annotations}}).encode())
    identity = kubernetes.to_identity(ServiceAccount("shop", "web", "1"), response)
    assert identity.variables["serviceaccount.name"] == name
