"""Transparent proxies as the default must never prevent a Pod from running."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from kubernetes_controller.annotation_names import STATUS, TRANSPARENT, TRANSPARENT_STATUS
from kubernetes_controller.client.objects import Metadata, Pod
from kubernetes_controller.pods.annotations import Defaults
from kubernetes_controller.pods.container_names import REDIRECTION
from kubernetes_controller.pods.injection import inject
from kubernetes_controller.pods.transparency import BY_DEFAULT, can_default_to_transparent, describe_exception
from tests.kubernetes_controller.pods.samples import INJECTION, pod

NEW = msgspec.structs.replace(INJECTION, prefers_transparent=True)
RESTRICTED = {"pod-security.kubernetes.io/enforce": "restricted"}


def outcome(document: dict[str, Any], labels: dict[str, str] | None = None, injection: Any = NEW) -> tuple[bool, str]:
    """Return whether a Pod is redirected, and its warning."""
    injected = inject(document, injection, labels)
    assert injected is not None
    annotations = injected["metadata"]["annotations"]
    is_redirected = injected["spec"]["initContainers"][0]["name"] == REDIRECTION
    assert is_redirected == (annotations.get(TRANSPARENT_STATUS) == "enabled")
    return is_redirected, describe_exception(annotations)


def test_new_installations_default_to_transparent_unless_overridden() -> None:
    assert outcome(pod(connect_inject="true")) == (True, "")
    assert outcome(pod(connect_inject="true"), injection=INJECTION) == (False, "")
    assert outcome(pod(connect_inject="true", transparent_proxy="false")) == (False, "")
    assert outcome(pod(connect_inject="true"), {**RESTRICTED, TRANSPARENT: "false"}) == (False, "")


def test_a_pod_that_would_be_rejected_is_redirected_only_on_request() -> None:
    is_redirected, warning = outcome(pod(connect_inject="true"), RESTRICTED)
    assert not is_redirected and "Pod Security Standard restricted" in warning
    assert outcome(pod(connect_inject="true", transparent_proxy="true"), RESTRICTED) == (True, "")
    always = msgspec.structs.replace(INJECTION, defaults=Defaults(transparent=True))
    assert outcome(pod(connect_inject="true"), RESTRICTED, always) == (True, "")


@pytest.mark.parametrize("proxies", ["pod", "node"])
def test_with_redirectors_a_restricted_pod_is_transparent_without_privileges(proxies: str) -> None:
    injection = msgspec.structs.replace(NEW, node_redirect=True, defaults=Defaults(proxies=proxies))
    injected = inject(pod(connect_inject="true", transparent_proxy_exclude_uids="7"), injection, RESTRICTED)
    assert injected is not None and injected["metadata"]["annotations"][TRANSPARENT_STATUS] == "enabled"
    first = injected["spec"]["initContainers"][0]
    exclusions = ["-exclude-inbound-port=20300", "-exclude-inbound-port=21000", "-exclude-uid=7"]
    assert first["args"] == ["kubernetes", "await-redirect", *exclusions, "-exclude-outbound-cidr=$(POD_IP)"]
    assert first["securityContext"]["runAsNonRoot"] and "NET_ADMIN" not in str(injected)


def test_a_pod_that_would_not_run_gets_a_warning() -> None:
    several = pod(connect_inject="true", connect_service="a,b", connect_service_port="1,2")
    assert "several services" in outcome(several)[1]


PLAIN, REDIRECTED = {STATUS: "injected"}, {STATUS: "injected", TRANSPARENT_STATUS: "enabled"}


@pytest.mark.parametrize(
    ("present", "expected"),
    [
        ([{}], True),
        ([REDIRECTED], True),
        ([REDIRECTED, PLAIN], False),
        ([PLAIN, {**REDIRECTED, BY_DEFAULT: "true"}], True),
    ],
)
def test_reinstalling_changes_nothing_for_existing_pods(present: list[dict[str, str]], expected: bool) -> None:
    assert can_default_to_transparent(Pod(Metadata(annotations=annotations)) for annotations in present) == expected


@pytest.mark.parametrize("has_short_tags", [False, True])
def test_a_sidecar_gets_the_installations_default_for_metric_tags(has_short_tags) -> None:
    injection = msgspec.structs.replace(NEW, has_short_tags=has_short_tags)
    containers = inject(pod(connect_inject="true"), injection)["spec"]["initContainers"]
    assert sum("-short-stats-tags" in container.get("args", ()) for container in containers) == has_short_tags
