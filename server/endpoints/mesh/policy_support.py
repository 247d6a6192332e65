"""Finds out whether everything in a cluster enforces workload policies, and reports those that become intentions."""

from collections.abc import Iterable

from eventloop.fairness import checkpoint
from gossip.consul import CLIENT_ROLE, is_older
from gossip.core import Status
from mesh.documents.rows import decode_rows, document_key
from mesh.documents.state import FILES, SECURITY_KINDS, DocumentId, Outcome, Submission, SubmissionProblem
from mesh.services.native import is_grpc_program
from model.compat.log_formats import LogFormat
from server.compat.older_servers import find_older_servers
from server.endpoints.namespaces.obstacles import find_older_agents
from server.query.context import Context
from server.state.store import Store

_FIRST_RELEASE = (0, 8)
"""The first whose agents apply the extension for callers without TLS from a policy."""
_OLDER_CONTROLLER = "the documents of a Kubernetes controller of an earlier release"


async def find_policy_obstacle(context: Context, submission: Submission, token: str) -> str:
    """Return why the security documents of a submission need intentions, or "" if they need none.

    They do for agents of Consul, for older agents, proxies and servers, and for services that are in the mesh without
    a proxy: those ask about a caller without its account. It names none of them, as the token may not read them.
    """
    store = context.fsm.store
    if submission.source != FILES or not any(reference[:2] in SECURITY_KINDS for reference in submission.documents):
        return ""
    clients = (item for item in await context.lan_members() if item.tags.get("role") == CLIENT_ROLE)
    if any(item.status is not Status.LEFT and is_older(item, _FIRST_RELEASE) for item in clients):
        return "client agents of Consul or of a release before 0.8"
    if find_older_servers(context, LogFormat.RELEASE_0_8):
        return "servers of Consul or of a release before 0.8"
    for instance in store.catalog.within(store.namespaces.every).all_instances()[0]:
        await checkpoint()
        if instance.service.connect.native and not is_grpc_program(instance.service):
            return "a service that is in the mesh without a proxy (connect.native)"
    # Other datacenters, and built-in proxies. Namespaces have ruled out those without policies.
    obstacles = () if store.namespaces.enabled else await find_older_agents(context, token)
    return next((item.text[0].lower() + item.text[1:] for item in obstacles if item.names), "")


async def find_former_policies(store: Store, outcome: Outcome) -> set[DocumentId]:
    """Return the documents that are stored as workload policies only, and that an outcome lets become intentions."""
    result = set()
    for item, document in outcome.documents.items():
        await checkpoint()
        is_candidate = document is not None and not document.is_policy and item[1][:2] in SECURITY_KINDS
        if is_candidate and (row := store.metadata.rows.get(document_key(item))) is not None:
            before, _ = decode_rows([(row.key, row.value)])
            if before[item].is_policy:
                result.add(item)
    return result


def report_former_policies(documents: Iterable[DocumentId], obstacle: str) -> list[SubmissionProblem]:
    """Return a remark for each of the former policies; `obstacle` is the result of `find_policy_obstacle`."""
    reason = (
        "was a workload policy, and from now on becomes intentions wherever those say the same, because of "
        f"{obstacle or _OLDER_CONTROLLER}; to undo that once the cause is gone, delete all security documents of its "
        "services and write them again"
    )
    return [SubmissionProblem(item, "", reason) for item in sorted(documents)]
