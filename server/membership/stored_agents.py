"""The agents without gossip in the catalog, from which followers and new leaders know them."""

from collections.abc import AsyncIterator

from eventloop.fairness import Slices
from gossip.attached_members import compose_member
from gossip.core import Member, Status
from model.kinds import CRITICAL, SERF_HEALTH
from model.membership import lacks_gossip, parse_notes
from server.state.store import Store


def find_stored_agent(store: Store, name: str, datacenter: str) -> Member | None:
    """Return a node as a member, if it has an agent without gossip."""
    check = store.catalog.check(name, SERF_HEALTH)
    if check is None or not check.notes or not lacks_gossip((check,)) or (node := store.catalog.node(name)) is None:
        return None
    status = Status.FAILED if check.status == CRITICAL else Status.ALIVE
    return compose_member(node.node, node.id.lower(), node.address, datacenter, parse_notes(check.notes), status)


async def iter_stored_agents(store: Store, datacenter: str) -> AsyncIterator[Member]:
    """Yield all agents without gossip, and let other tasks run in between."""
    slices = Slices()
    for node in list(store.catalog.nodes):
        if (member := find_stored_agent(store, node.node, datacenter)) is not None:
            yield member
        if slices.is_over:
            await slices.pause()
