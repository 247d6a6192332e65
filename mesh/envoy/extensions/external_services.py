"""Services that Envoys call for an extension: an authorization service, a collector, a store of plugins."""

import hashlib
import re
from collections.abc import Iterable
from typing import Any

from mesh.envoy.messages import Message, duration
from mesh.extensions.authorization import GrpcService, HeaderPair, Target
from mesh.extensions.base import RetryPolicy
from mesh.extensions.telemetry import Provider
from mesh.snapshot.parts import AppProtocol, ClientTls, Cluster, Endpoint
from model.go.durations import SECOND


def local_cluster(name: str, target: Target, protocol: AppProtocol) -> Cluster:
    """Return the cluster of a service on the proxy's host."""
    host, port = target.split_uri()
    return Cluster(name, discovery="static", endpoints=(Endpoint(host, int(port)),), protocol=protocol)


def remote_cluster(host: str, port: int, protocol: AppProtocol, has_tls: bool = False) -> Cluster:
    """Return the cluster of a service that is found in DNS, and called outside the mesh."""
    name = "_".join(("extension", "tls" if has_tls else protocol, re.sub("[.:]", "_", host), str(port)))
    digest = hashlib.sha256(host.encode()).hexdigest()[:8]
    tls = ClientTls(host, mesh=False, system_roots=True) if has_tls else None
    return Cluster(f"{name}_{digest}", "", "strict-dns", (Endpoint(host, port),), protocol=protocol, tls=tls)


def collector_cluster(provider: Provider) -> Cluster:
    """Return the cluster of a collector of logs or spans."""
    return remote_cluster(provider.host, provider.port, "grpc" if provider.uses_grpc else "http")


def collector_service(provider: Provider) -> dict[str, Any]:
    """Translate a collector that is called by gRPC."""
    return {"envoy_grpc": {"cluster_name": collector_cluster(provider).name, "authority": provider.host}}


def choose_cluster(target: Target, cluster: str, local: str) -> str:
    """Return the cluster of a service: `cluster` in the mesh, `local` for one on the proxy's host.

    Raises ValueError for a service that the proxy cannot call.
    """
    if not cluster and not target.uri:
        raise ValueError(f'"{target.service.name}" is not among the upstreams of the proxy')
    return cluster or local


def grpc_service(service: GrpcService, cluster: str) -> dict[str, Any]:
    """Translate a service that is called by gRPC."""
    return {
        "envoy_grpc": {"cluster_name": cluster, "authority": service.authority},
        "timeout": call_timeout(service.target or Target()),
        "initial_metadata": header_values(service.initial_metadata),
    }


def call_timeout(target: Target) -> Message:
    """Translate the timeout of a call: by default a second, and without a limit for 0."""
    return duration(1 if target.timeout is None else target.timeout / SECOND)


def header_values(pairs: Iterable[HeaderPair] | None) -> list[dict[str, str]]:
    """Translate headers that are sent along."""
    return [{"key": pair.key, "value": pair.value} for pair in pairs or ()]


def retry_policy(policy: RetryPolicy) -> dict[str, Any]:
    """Translate the retries of such calls."""
    # Envoy rejects a base below a millisecond, or above the maximum. Stored entries may have either.
    base = max((policy.retry_back_off.base_interval or SECOND) / SECOND, 0.001)
    longest = max((policy.retry_back_off.max_interval or 0) / SECOND or 10 * base, base)
    return {
        "num_retries": {"value": policy.num_retries},
        "retry_back_off": {"base_interval": duration(base), "max_interval": duration(longest)},
    }
