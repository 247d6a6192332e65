"""Alias checks: they mirror the health of another service or node of the datacenter."""

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple, Protocol

from agent.checks.probe import Result
from model.kinds import CRITICAL, PASSING, SERF_HEALTH, WARNING
from model.scoped_ids import THE_NODE, ScopedID, check_key, owner_key, service_key
from model.structs.catalog import CheckType, HealthCheck, NodeService, NodeServiceList
from model.structs.catalog_rpc import IndexedHealthChecks, NodeSpecificRequest
from rpc.caller import Caller
from rpc.long_poll import LongPoll, PollSettings

DEBOUNCE = 0.05
"""Seconds between two evaluations of this agent's checks."""
_OWN_SERF_CHECK = HealthCheck(check_id=SERF_HEALTH, status=PASSING)
"""An alias that names a node also covers its `serfHealth`, which only the catalog has."""


class Local(Protocol):
    """This agent's services and checks."""

    services: dict[ScopedID, NodeService]

    def checks_of(self, service_id: ScopedID) -> list[HealthCheck]:
        """Return the checks of a service (`THE_NODE` for the node's own)."""

    async def wait_for_change(self, seconds: float) -> None:
        """Wait for a change, at most `seconds`."""


class AliasContext(NamedTuple):
    """What alias checks need: this agent, its node's names, and the cluster; `caller` takes stored namespaces."""

    local: Local
    nodes: tuple[str, ...]
    datacenter: str
    caller: Caller


def worst_result(check_id: ScopedID, others: list[HealthCheck]) -> Result:
    """Return the worst result of the aliased checks."""
    worst, output, has_others = PASSING, "No checks found.", False
    for other in others:
        if check_key(other) == check_id:
            continue
        if other.status == CRITICAL:
            return CRITICAL, f'Aliased check "{other.name}" failing: {other.output}'
        if other.status == WARNING:
            worst, output = WARNING, f'Aliased check "{other.name}" failing: {other.output}'
        has_others = True
    return worst, "All checks passing." if worst == PASSING and has_others else output


def service_not_found(check: CheckType) -> Result:
    """Return the result of an alias whose service does not exist."""
    return CRITICAL, f"Service {check.alias_service} could not be found on node {check.alias_node}"


def is_local(check: CheckType, context: AliasContext) -> bool:
    """Return whether an alias refers to this agent."""
    return not check.alias_node or check.alias_node.lower() in (name.lower() for name in context.nodes)


def evaluate_local(check_id: ScopedID, check: CheckType, local: Local) -> Result:
    """Return the status of an alias that refers to this agent."""
    aliased = _aliased_key(check_id, check)
    if check.alias_service and aliased not in local.services:
        return service_not_found(check)
    checks = list(local.checks_of(aliased))
    if check.alias_service:
        checks += _node_checks(local.checks_of(THE_NODE))
    if check.alias_node:
        checks.append(_OWN_SERF_CHECK)
    return worst_result(check_id, checks)


def _aliased_key(check_id: ScopedID, check: CheckType) -> ScopedID:
    """Return the service that an alias mirrors, which is in the check's own namespace, or `THE_NODE`."""
    return check_id.sibling(check.alias_service) if check.alias_service else THE_NODE


def _node_checks(checks: Iterable[HealthCheck]) -> list[HealthCheck]:
    """Return the node's checks that also apply to each of its services.

    Other aliases are excluded: two of them would keep each other critical forever.
    """
    return [check for check in checks if not check.service_id and check.type != "alias"]


def follow_remote(
    check_id: ScopedID, check: CheckType, context: AliasContext, update: Callable[[str, str], None]
) -> LongPoll[Result]:
    """Create a long poll for an alias of another node; `update(status, output)` is called with every result."""

    def request() -> NodeSpecificRequest:
        return NodeSpecificRequest(
            node=check.alias_node, datacenter=context.datacenter, allow_stale=True, namespace=check_id.namespace
        )

    async def evaluate(reply: IndexedHealthChecks) -> Result:
        services_reply = await context.caller.call("Catalog.NodeServiceList", request())
        result = evaluate_remote(check_id, check, reply.health_checks or [], services_reply.node_services)
        update(*result)
        return result

    def on_error(error: Exception) -> None:
        update(CRITICAL, f"Failed to watch the aliased service: {error}")

    description = f"the checks behind {check_id}"
    return LongPoll(
        context.caller, "Health.NodeChecks", request, evaluate, description, on_error, PollSettings(longest_pause=60.0)
    )


def evaluate_remote(
    check_id: ScopedID, check: CheckType, checks: Sequence[HealthCheck], services: NodeServiceList
) -> Result:
    """Return the status of an alias, from all checks and services of the other node."""
    if services.node is None:
        return CRITICAL, f"Node {check.alias_node} could not be found"
    aliased = _aliased_key(check_id, check)
    matches = [item for item in checks if owner_key(item) == aliased]
    if check.alias_service:
        if all(service_key(item) != aliased for item in services.services or ()):
            return service_not_found(check)
        matches += _node_checks(checks)
    return worst_result(check_id, matches)
