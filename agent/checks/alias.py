"""Alias checks: they mirror the health of another service or node of the datacenter."""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import NamedTuple, Protocol

from agent.checks.probe import Result
from agent.config.definitions.checks import is_alias
from model.go.text import go_quote
from model.kinds import CRITICAL, PASSING, SERF_HEALTH, WARNING
from model.names import SERVERS_SERVICE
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
    definitions: dict[ScopedID, CheckType]

    def checks_of(self, service_id: ScopedID) -> list[HealthCheck]:
        """Return the checks of a service (`THE_NODE` for the node's own)."""

    def alias_tokens(self, check_id: ScopedID) -> Sequence[str]:
        """Return the tokens with which an alias may read another node. Their number is fixed for each check."""

    async def wait_for_change(self, seconds: float) -> None:
        """Wait for a change, at most `seconds`."""


class AliasContext(NamedTuple):
    """What alias checks need: this agent, its node's names, and the cluster; `caller` takes stored namespaces."""

    local: Local
    nodes: tuple[str, ...]
    datacenter: str
    caller: Caller


def worst_result(others: list[HealthCheck]) -> Result:
    """Return the worst result of the aliased checks."""
    worst, output, has_others = PASSING, "No checks found.", False
    for other in others:
        if other.status == CRITICAL:
            return CRITICAL, f"Aliased check {go_quote(other.name)} failing: {other.output}"
        if other.status == WARNING:
            worst, output = WARNING, f"Aliased check {go_quote(other.name)} failing: {other.output}"
        has_others = True
    return worst, "All checks passing." if worst == PASSING and has_others else output


def service_not_found(check: CheckType) -> Result:
    """Return the result of an alias whose service does not exist."""
    return CRITICAL, f"Service {check.alias_service} could not be found on node {check.alias_node}"


def is_local(check: CheckType, context: AliasContext) -> bool:
    """Return whether an alias refers to this agent."""
    if check.alias_node and check.alias_service == SERVERS_SERVICE:
        return False  # Only the catalog has it.
    return not check.alias_node or check.alias_node.lower() in (name.lower() for name in context.nodes)


def evaluate_local(check_id: ScopedID, check: CheckType, context: AliasContext) -> Result:
    """Return the status of an alias that refers to this agent."""
    local = context.local
    aliased = _aliased_key(check_id, check)
    if check.alias_service and aliased not in local.services:
        return service_not_found(check)
    checks = list(local.checks_of(aliased))
    if check.alias_service:
        # Without the node's aliases of local services: two of them would keep each other critical forever.
        checks += [other for other in local.checks_of(THE_NODE) if not _is_local_alias(other, context)]
    if check.alias_node:
        checks.append(_OWN_SERF_CHECK)
    return worst_result([other for other in checks if check_key(other) != check_id])


def _is_local_alias(check: HealthCheck, context: AliasContext) -> bool:
    definition = context.local.definitions.get(check_key(check))
    return definition is not None and is_alias(definition) and is_local(definition, context)


def _aliased_key(check_id: ScopedID, check: CheckType) -> ScopedID:
    """Return the service that an alias mirrors, which is in the check's own namespace, or `THE_NODE`."""
    return check_id.sibling(check.alias_service) if check.alias_service else THE_NODE


def _node_checks(checks: Iterable[HealthCheck]) -> list[HealthCheck]:
    """Return another node's checks that also apply to each of its services.

    Other aliases are excluded: two of them would keep each other critical forever.
    """
    return [check for check in checks if not check.service_id and check.type != "alias"]


class _RemoteResult(NamedTuple):
    result: Result
    is_found: bool = False


async def follow_remote(
    check_id: ScopedID, check: CheckType, context: AliasContext, update: Callable[[str, str], None]
) -> None:
    """Mirror a service or node elsewhere, as the first of the check's tokens that finds it sees it."""
    positions = range(len(context.local.alias_tokens(check_id)))
    results: dict[int, _RemoteResult] = {}

    def on_result(position: int, result: _RemoteResult) -> None:
        results[position] = result
        if len(results) == len(positions):
            chosen = next((results[other] for other in positions if results[other].is_found), results[0])
            update(*chosen.result)

    polls = (_create_poll(check_id, check, context, position, partial(on_result, position)) for position in positions)
    await asyncio.gather(*(poll.run() for poll in polls))


def _create_poll(
    check_id: ScopedID, check: CheckType, context: AliasContext, position: int, update: Callable[[_RemoteResult], None]
) -> LongPoll[None]:
    """Create the long poll for the token at a position."""
    failures, node_name = 0, check.alias_node

    def request(node: str = "") -> NodeSpecificRequest:
        return NodeSpecificRequest(
            node=node or node_name,
            datacenter=context.datacenter,
            allow_stale=True,
            namespace=check_id.namespace,
            token=context.local.alias_tokens(check_id)[position],
        )

    async def evaluate(reply: IndexedHealthChecks) -> None:
        nonlocal failures, node_name
        services = (await context.caller.call("Catalog.NodeServiceList", request(check.alias_node))).node_services
        failures = 0
        if services.node is not None and services.node.node != node_name:
            node_name = services.node.node  # The alias may have the node's ID, but checks are listed only by its name.
            reply = await context.caller.call("Health.NodeChecks", request())
        update(_evaluate_remote(check_id, check, reply.health_checks or [], services))

    def on_error(error: Exception) -> None:
        nonlocal failures
        failures += 1
        if failures > 1:  # A single one, as at a server's restart, says nothing about the service.
            update(_RemoteResult((CRITICAL, f"Failure checking aliased node or service: {error}")))

    description, settings = f"the checks behind {check_id}", PollSettings(wait=60.0, longest_pause=60.0)
    return LongPoll(context.caller, "Health.NodeChecks", request, evaluate, description, on_error, settings)


def _evaluate_remote(
    check_id: ScopedID, check: CheckType, checks: Sequence[HealthCheck], services: NodeServiceList
) -> _RemoteResult:
    """Return the status of an alias, from all checks and services of the other node."""
    if services.node is None:
        return _RemoteResult((CRITICAL, f"Node {check.alias_node} could not be found"))
    aliased = _aliased_key(check_id, check)
    matches = [item for item in checks if owner_key(item) == aliased]
    if check.alias_service:
        if all(service_key(item) != aliased for item in services.services or ()):
            return _RemoteResult(service_not_found(check))
        matches += _node_checks(checks)
    return _RemoteResult(worst_result(matches), is_found=True)
