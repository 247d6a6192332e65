"""The interface of an agent to its HTTP API. `agent.agent.Agent` implements it."""

from typing import Protocol

from agent.checks.runner import CheckRunner
from agent.cluster.cache import Cache
from agent.cluster.delegate import Delegate
from agent.cluster.events import Events
from agent.config.settings import Config
from agent.proxies.reports import ProxyInspector
from agent.proxies.snapshots import ProxySnapshots
from agent.proxies.unregistered_proxies import CombinedProxyRegistry
from agent.proxies.xds_server import XdsServer
from agent.security.access import TokenAccess
from agent.security.leaf_certificates import LeafCertificates
from agent.security.tokens import AgentTokens
from agent.services.local_state import LocalState
from agent.services.registrations import Registrations
from agent.telemetry.audit_log import AuditLog
from agent.telemetry.driver import TelemetryDriver


class ApiServer(Protocol):
    """The server of an agent's API."""

    @property
    def audit_log(self) -> AuditLog | None:
        """Where requests are recorded, if anywhere."""


class AgentContext(Protocol):
    """An agent, as the handlers of its API see it."""

    @property
    def config(self) -> Config:
        """The configuration in force; another object after a reload."""

    @property
    def delegate(self) -> Delegate:
        """The agent's role in the cluster: server or client."""

    @property
    def cache(self) -> Cache:
        """Cached responses for `?cached`."""

    @property
    def tokens(self) -> AgentTokens:
        """The agent's own tokens; the default one stands in for requests without any."""

    @property
    def access(self) -> TokenAccess:
        """The permissions of tokens on this agent."""

    @property
    def node_id(self) -> str:
        """The node's UUID."""

    @property
    def node_meta(self) -> dict[str, str]:
        """The meta data of this node, as the catalog has it."""

    @property
    def local(self) -> LocalState:
        """The services and checks of this agent."""

    @property
    def registrations(self) -> Registrations:
        """Adds, changes and removes services and checks."""

    @property
    def checks(self) -> CheckRunner:
        """Runs the checks."""

    @property
    def leafs(self) -> LeafCertificates:
        """Certificates of this agent's services."""

    @property
    def proxies(self) -> ProxySnapshots:
        """The configuration snapshots of this agent's proxies."""

    @property
    def all_proxies(self) -> CombinedProxyRegistry:
        """The registered proxies, and the unregistered ones that only run."""

    @property
    def envoys(self) -> XdsServer:
        """The xDS server for those that are Envoys."""

    @property
    def proxy_inspector(self) -> ProxyInspector:
        """Reports about proxies, also those of other agents."""

    @property
    def events(self) -> Events:
        """User events."""

    @property
    def telemetry(self) -> TelemetryDriver:
        """The metrics of this process."""

    @property
    def http(self) -> ApiServer:
        """The server of this API."""

    def explain_unavailability(self, may_name: bool = True) -> str:
        """Return why there is no server or no leader, and what to do, for when there is none."""

    async def ask(self, target: str, token: str) -> tuple[int, bytes, int]:
        """Send a GET to the agent's own API; return status, body, and the response's index (0 for none)."""

    async def leave(self) -> None:
        """Leave the cluster."""

    def request_stop(self) -> None:
        """Stop soon, without leaving (again)."""

    async def reload(self) -> str:
        """Reload the configuration, and apply what can change while the agent runs; return a problem or "" for none."""
