"""Documents that cannot be read, or for which there is no room, keep their earlier versions and stop no others."""

from __future__ import annotations

import msgspec
import pytest

from kubernetes_controller.client.api import _decode
from kubernetes_controller.client.objects import Resource
from kubernetes_controller.documents import submission
from kubernetes_controller.documents.incremental import ResolvedDocument
from kubernetes_controller.documents.translation import content_of, reference_to
from mesh.documents.submissions import parse_submission
from tests.mesh.documents.fake_cluster import Written

DOCUMENT = '{"apiVersion": "consul.hashicorp.com/v1alpha1", "kind": "ServiceDefaults", "metadata": {"name": "%s"}, %s}'


async def submit(cluster: Written, **contents: str) -> tuple[set[str], submission.EncodedSubmission]:
    """Return the names of the entries that change, and what was sent."""
    text = f"[{','.join(DOCUMENT % item for item in contents.items())}]"
    resources = await _decode(msgspec.json.Decoder(list[Resource]), text.encode())
    written = [ResolvedDocument(reference_to(item), content_of(item), {}) for item in resources]
    sent = submission.encode_submission("kubernetes/here", written, ())
    return {change.key[1] for change in cluster.submit(parse_submission(sent.body).submission).changes}, sent


def nested(depth: int) -> str:
    return '"spec": {"a": ' + "[" * depth + r'"}]\""' + "]" * depth + "}"


@pytest.mark.parametrize(
    "content", ['"spec": [], "status": "x"', nested(70), nested(9000)], ids=["no object", "deep", "too deep for Python"]
)
async def test_an_unreadable_document_keeps_its_entry_and_blocks_no_other(content: str) -> None:
    cluster = Written()
    assert (await submit(cluster, bad='"spec": {"protocol": "http"}'))[0] == {"bad"}
    assert (await submit(cluster, bad=content, good='"spec": {"protocol": "grpc"}'))[0] == {"good"}


async def test_the_largest_documents_are_dropped_when_space_runs_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(submission, "MAX_BYTES", 1000)
    cluster, long = Written(), '"spec": {"externalSNI": "%s"}'
    await submit(cluster, large=long % "a")
    changed, sent = await submit(cluster, first=long % ("a" * 200), large=long % ("a" * 600), last=long % "a")
    assert changed == {"first", "last"} and len(sent.body) < 1100
    (problem,) = sent.problems([{"Position": 1, "Code": ""}])
    assert problem.document.name == "large" and problem.refused and "among the largest" in problem.reason
