"""Operator: feature gates, the per-datacenter switches for individual features."""

import json
from collections.abc import Iterable
from typing import Final

from gossip.consul import is_older_lictor
from gossip.core import Status
from model.commands import CommandType
from model.compat.log_formats import LogFormat
from model.errors import RpcError
from model.feature_gates import FEATURES, FULL_EXPORTS, GATES_AS_IN_CONSUL, GATES_OF_PROXIES, NAMESPACES
from model.store.watches import Watch
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.operator import (
    FeatureGate,
    FeatureGateQuery,
    FeatureGateSetRequest,
    FeatureGateSetResponse,
    IndexedFeatureGates,
    IndexedFeatureNames,
    SystemMetadataEntry,
    SystemMetadataRequest,
)
from server.compat.older_servers import require_current_servers
from server.endpoints.namespaces.definitions import enable_namespaces
from server.query.authorizer import authorizer
from server.query.context import Context
from server.query.registry import read, write
from server.query.writes import propose, serialize_writes
from server.state.feature_gates import POLICY, compose_defaults, find_reason, is_default, is_enabled, load_policy
from server.state.store import Store

MIN_VERSION: Final = "1.16.4"
"""The version that servers report; `require_current_servers` distinguishes releases."""


async def set_new_defaults(context: Context) -> None:
    """Enable by default the features that are for new datacenters. Only the first leader calls it."""
    await enable_by_default(context, [name for name, feature in FEATURES.items() if feature.is_default_when_new])


async def set_consuls_defaults(context: Context) -> None:
    """Enable by default the features that Consul has, if its server has led until now. Raises RaftError."""
    if context.fsm.is_led_by_consul:
        await enable_by_default(context, GATES_AS_IN_CONSUL)


async def enable_by_default(context: Context, names: Iterable[str]) -> None:
    """Enable features in this datacenter, unless an operator has disabled them. Raises RaftError."""
    entry = compose_defaults(context.fsm.store, names)
    await propose(context, CommandType.SYSTEM_METADATA, SystemMetadataRequest(op="upsert", entry=entry))


def _find_gate(store: Store, name: str) -> FeatureGate:
    """Return the gate with a name. Raises RpcError for an unknown one."""
    feature = FEATURES.get(name)
    if feature is None:
        raise RpcError(f'unknown feature gate "{name}"')
    row = store.metadata.rows.get(POLICY)
    index = row.modify_index if row is not None else 0
    reason = find_reason(store, name)
    enabled = reason.endswith("enabled")
    return FeatureGate(
        name=name,
        stage=feature.stage,
        min_version=MIN_VERSION,
        default_enabled=is_default(store, name),
        before_minimum_version="enabled" if feature.is_default else "disabled",
        description=feature.description,
        owner=feature.owner,
        desired_enabled=enabled,
        effective_enabled=enabled,
        eligible=True,
        source="registry-default" if reason.startswith("default-") else reason.partition("-")[0],
        reason=reason,
        policy_index=index,
        status_index=index,
    )


def _find_index(store: Store, watch: Watch | None) -> int:
    return max(store.metadata.list_all(watch)[1], store.namespaces.get("", watch)[1])


@read("Operator.FeatureGates")
def list_gates(context: Context, args: FeatureGateQuery, watch: Watch | None) -> IndexedFeatureGates:
    """Return all feature gates, or one."""
    authorizer(context, args).require("operator", "read")
    store = context.fsm.store
    gates = [_find_gate(store, name) for name in ((args.name,) if args.name else FEATURES)]
    return IndexedFeatureGates(features=gates, index=_find_index(store, watch))


@read("Operator.EnabledFeatures")
def list_enabled(context: Context, args: DCSpecificRequest, watch: Watch | None) -> IndexedFeatureNames:
    """Return the names of the enabled features, which any valid token may read: proxies depend on them."""
    authorizer(context, args)
    store = context.fsm.store
    implied = GATES_OF_PROXIES if context.fsm.is_led_by_consul else ()
    names = [name for name in FEATURES if name in implied or is_enabled(store, name)]
    return IndexedFeatureNames(names=names, index=_find_index(store, watch))


@write("Operator.FeatureGateSet")
@serialize_writes
async def set_gate(context: Context, args: FeatureGateSetRequest) -> FeatureGateSetResponse:
    """Enable or disable a feature, unless the policy has changed since `policy_index`."""
    authorizer(context, args).require("operator", "write")
    store = context.fsm.store
    gate = _find_gate(store, args.name)
    if not args.enabled and not FEATURES[args.name].can_be_disabled:
        raise RpcError(f'feature gate "{args.name}" cannot be disabled')
    if args.policy_index not in (0, gate.policy_index):
        return FeatureGateSetResponse(applied=False, feature=gate)
    reason = f"{'bootstrap' if args.bootstrap else 'operator'}-{'enabled' if args.enabled else 'disabled'}"
    if args.name == NAMESPACES:
        await enable_namespaces(context, args.token)
    elif gate.reason != reason:
        if args.name == FULL_EXPORTS and args.enabled and not gate.effective_enabled:
            await _require_relay_support(context)
        require_current_servers(context, "feature gates", LogFormat.RELEASE_0_3)
        policy = json.dumps({**load_policy(store), args.name: reason}, sort_keys=True)
        entry = SystemMetadataEntry(key=POLICY, value=policy)
        await propose(context, CommandType.SYSTEM_METADATA, SystemMetadataRequest(op="upsert", entry=entry))
    return FeatureGateSetResponse(applied=True, feature=_find_gate(context.fsm.store, args.name))


async def _require_relay_support(context: Context) -> None:
    """Raise RpcError while an agent's Envoys would take a peer's relayed request for the mesh gateway's own."""
    members = (member for member in await context.lan_members() if member.status is not Status.LEFT)
    if any(is_older_lictor(member, (0, 9)) for member in members):
        raise RpcError(
            f'feature gate "{FULL_EXPORTS}" needs lictor 0.9 on all agents: the proxies of older ones would not apply '
            "the intentions for peers to routed requests; upgrade them, or remove failed ones with `force-leave`"
        )
