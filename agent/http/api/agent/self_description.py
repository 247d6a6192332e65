"""An agent's description of itself: identity, configuration and statistics."""

import os
import platform
from typing import Any

from agent.cluster.coordinates import read_coordinates
from agent.config.settings import Config
from agent.config.version import CONSUL_VERSION, VERSION
from agent.http.api.agent.debug_config import debug_config
from agent.http.context import AgentContext
from agent.telemetry.logs import internal_errors
from eventloop.tasks import count_tasks
from gossip.core import Member
from mesh.envoy.versions import TESTED_VERSION
from model.codec.wire import Wire
from model.go.json import to_json

BUILD_DATE = "1970-01-01T00:00:01Z"
"""The build date that Consul reports when none was set."""
_ENTERPRISE = "ent"


class AgentMember(Wire, frozen=True):
    """A member of the gossip pool as the API shows it, and as filters see it."""

    name: str = ""
    addr: str = ""
    port: int = 0
    tags: dict[str, str] | None = None
    status: int = 0
    protocol_min: int = 0
    protocol_max: int = 0
    protocol_cur: int = 0
    delegate_min: int = 0
    delegate_max: int = 0
    delegate_cur: int = 0


def shown_member(member: Member) -> AgentMember:
    """Return a member as the API shows it."""
    return AgentMember(member.name, member.address, member.port, member.tags, int(member.status), *member.versions)


def describe(agent: AgentContext) -> dict[str, Any]:
    """Return the body of /v1/agent/self."""
    config = agent.config
    coordinate = read_coordinates(agent.delegate.lan_pools).get(config.gossip.segment)
    return {
        "Config": {
            "Datacenter": config.datacenter,
            "PrimaryDatacenter": config.primary_datacenter or config.datacenter,
            "NodeName": config.node_name,
            "NodeID": agent.node_id,
            "Revision": "",
            "Server": config.server,
            "Version": f"{CONSUL_VERSION}+{_ENTERPRISE}" if config.report_enterprise else CONSUL_VERSION,
            "BuildDate": BUILD_DATE,
        },
        "DebugConfig": debug_config(config, agent.node_id),
        "Coord": to_json(coordinate) if coordinate is not None else None,
        "Member": to_json(shown_member(agent.delegate.gossip.local)),
        "Stats": stats(agent),
        "Meta": agent.node_meta,
        "xDS": _xds(config),
    }


def _xds(config: Config) -> dict[str, Any]:
    """Return the ports of the xDS server, and the supported proxies."""
    ports = config.ports
    secure = ports.grpc_tls if config.tls.grpc.cert_file or config.tls.grpc.use_auto_cert else -1
    return {
        "SupportedProxies": {"envoy": [TESTED_VERSION]},  # Nomad starts the image of the first one.
        "Port": secure if secure > 0 else ports.grpc,
        "Ports": {"Plaintext": ports.grpc, "TLS": secure},
    }


def stats(agent: AgentContext) -> dict[str, dict[str, str]]:
    """Return sections of statistics, as `info` shows them."""
    local, is_enterprise = agent.local, agent.config.report_enterprise
    cluster = agent.delegate.stats()
    cluster["consul"].setdefault("acl", "enabled" if agent.config.acl.enabled else "disabled")
    return {
        "agent": {
            "check_monitors": str(agent.checks.count_checks()[0]),
            "check_ttls": str(agent.checks.count_checks()[1]),
            "checks": str(len(local.checks)),
            **({"internal_errors": str(internal_errors.count)} if internal_errors.count else {}),
            "services": str(len(local.services)),
        },
        "build": {
            "lictor": VERSION,
            "prerelease": "",
            "revision": "",
            "version": CONSUL_VERSION,
            "version_metadata": _ENTERPRISE if is_enterprise else "",
        },
        **({"license": {"features": "Namespaces"}} if is_enterprise else {}),
        **cluster,
        "runtime": {
            "arch": platform.machine(),
            "cpu_count": str(os.cpu_count()),
            "goroutines": str(count_tasks()),
            "os": platform.system().lower(),
            "version": f"python{platform.python_version()}",
        },
    }
