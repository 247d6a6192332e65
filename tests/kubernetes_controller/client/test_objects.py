"""What is derived from Kubernetes' objects."""

import pytest

from kubernetes_controller.client.objects import Metadata, OwnerReference, Pod


@pytest.mark.parametrize(
    ("owner", "labels", "expected"),
    [
        (("ReplicaSet", "web-v1-5d8f7c"), {"pod-template-hash": "5d8f7c"}, "web-v1"),
        (("ReplicaSet", "web-5d8f7c"), {"rollouts-pod-template-hash": "5d8f7c"}, "web"),
        (("ReplicaSet", "web-v1"), {}, "web-v1"),
        (("Job", "backup-29384756"), {}, "backup"),
        (("StatefulSet", "db"), {}, "db"),
        (None, {}, "alone"),
    ],
)
def test_a_pod_is_named_after_its_workload(
    owner: tuple[str, str] | None, labels: dict[str, str], expected: str
) -> None:
    owners = (OwnerReference(*owner),) if owner else ()
    assert Pod(Metadata(name="alone", labels=labels, owner_references=owners)).workload == expected
