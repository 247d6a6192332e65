"""Random changes of documents, in files and in Kubernetes: translating only the related ones gives what all give.

`LICTOR_CHANGE_SEEDS=100` runs more of them.
"""

import contextlib
import os
from random import Random
from typing import Any

import pytest
import yaml

from mesh.documents.compiler import compile_entries
from mesh.documents.state import Outcome, Rejected, Submission
from tests.kubernetes_controller.documents.random_documents import SERVICES, random_document, random_entry
from tests.kubernetes_controller.documents.simulated_cluster import SimulatedCluster
from tests.mesh.documents.fake_cluster import Written
from tests.support.sampling import sample_size

SEEDS = sample_size(int(os.environ.get("LICTOR_CHANGE_SEEDS", "2")))
STEPS = 36


def describe(result: Outcome | Rejected) -> Any:
    if isinstance(result, Rejected):
        return set(result.problems)
    return result.documents, result.records, {item.key: item for item in result.changes}, set(result.problems)


class Compared(Written):
    """Compiles each submission with all documents, too."""

    def submit(self, submission: Submission, steps: int = 1 << 30) -> Outcome:
        results: list[Outcome | Rejected] = []
        for state in (self.state, self.state._replace(is_complete=False)):
            try:
                results.append(compile_entries(state, submission))
            except Rejected as rejected:
                results.append(rejected)
        assert describe(results[0]) == describe(results[1])
        return super().submit(submission, steps)


@pytest.mark.parametrize("seed", range(SEEDS))
def test_a_change_of_files_gives_what_all_documents_give(seed: int) -> None:
    random, cluster, written = Random(seed), Compared(), list[str]()
    for _ in range(STEPS):
        group, kind, path, spec = random_document(random, ["default", "default", "shop"])
        metadata = dict(zip(("namespace", "name"), path.split("/"), strict=True))
        text = yaml.safe_dump({"apiVersion": f"{group}/v1", "kind": kind, "metadata": metadata, "spec": spec})
        with contextlib.suppress(Rejected):
            if (chance := random.random()) < 0.08:
                cluster.put(**random_entry(random))
                cluster.is_complete = False  # Otherwise only the full translation would notice it.
            elif chance < 0.25 and written:
                cluster.delete(written.pop(random.randrange(len(written))))
            else:
                cluster.write(text, steps=random.choice((1, *[100] * 9)))
                written.append(text)


@pytest.mark.parametrize("seed", range(SEEDS))
@pytest.mark.long
async def test_a_change_in_kubernetes_gives_what_all_documents_give(seed: int) -> None:
    random, applied = Random(seed), dict[str, str]()
    cluster = SimulatedCluster(is_mirrored=bool(seed % 2))
    cluster.servers = Compared()
    cluster.replaced += ["istio"] * (seed % 3 == 0)
    for path in (f"{namespace}/{name}" for namespace in ("default", "shop") for name in SERVICES[1:]):
        cluster.add_service(path)
        cluster.add_pod(path, version="v1")
        cluster.join_mesh(path)
    for _ in range(STEPS // 2):
        group, kind, path, spec = random_document(random, ["default", "default", "shop"])
        if (chance := random.random()) < 0.1:
            cluster.servers.put(**random_entry(random))
        elif chance < 0.25 and applied:
            path = random.choice(sorted(applied))
            cluster.delete(applied.pop(path), path)
        else:
            cluster.apply(f"{group}/{kind}", path, spec)
            applied[path] = kind
        await cluster.sync()
