"""The interface of an agent to its HTTP API. `agent.agent.Agent` implements it."""

from typing import Protocol

from agent.checks.runner import CheckRunner
from agent.cluster.cache import Cache
from agent.cluster.delegate import Delegate
from agent.cluster.events import Events
from agent.cluster.namespaces import NamespaceSwitch
from agent.config.settings import Config
from agent.proxies.built_in_links import BuiltInLinks
from agent.proxies.reports import ProxyInspector
from agent.proxies.snapshots import ProxySnapshots
from agent.proxies.unregistered_proxies import CombinedProxyRegistry
from agent.proxies.xds_server import XdsServer
from agent.security.access import TokenAccess
from agent.security.auto_encrypt import TlsManager
from agent.security.expiries import AgentExpiries
from agent.security.leaf_certificates import LeafCertificates
from agent.security.login_codes import LoginCodes
from agent.security.tokens import AgentTokens
from agent.services.local_state import LocalState
from agent.services.namespace_tracker import NamespaceTracker
from agent.services.proxy_tokens import ProxyTokens
from agent.services.registrations import Registrations
from agent.telemetry.audit_log import AuditLog
from agent.telemetry.driver import TelemetryDriver
from agent.traffic.collector import TrafficCollector
from rpc.security import Security


class ApiServer(Protocol):
    """The server of an agent's API."""

    @property
    def audit_log(self) -> AuditLog | None:
        """Where requests are recorded, if anywhere."""


class AgentContext(Protocol):
    """An agent, as the handlers of its API see it."""

    @property
    def config(self) -> Config:
        """The current configuration; a reload replaces the object."""

    @property
    def delegate(self) -> Delegate:
        """The agent's role in the cluster: server or client."""

    @property
    def namespaces(self) -> NamespaceSwitch:
        """Whether namespaces are enabled."""

    @property
    def namespace_tracker(self) -> NamespaceTracker:
        """Whether the namespaces that this agent uses still exist."""

    @property
    def cache(self) -> Cache:
        """Cached responses for `?cached`."""

    @property
    def tokens(self) -> AgentTokens:
        """The agent's own tokens; the default token is used for requests without one."""

    @property
    def access(self) -> TokenAccess:
        """The permissions of tokens on this agent."""

    @property
    def expiries(self) -> AgentExpiries:
        """What expires on this agent."""

    @property
    def tls_manager(self) -> TlsManager:
        """The agent's own certificates and CAs."""

    @property
    def security(self) -> Security:
        """The TLS rules of RPC connections."""

    @property
    def join_failure(self) -> str:
        """Why `retry_join` has not succeeded yet; "" once it has."""

    @property
    def wan_join_failure(self) -> str:
        """Why this server cannot join the other datacenters; "" if it has, or knows none."""

    @property
    def raft_voters(self) -> dict[str, str]:
        """`ip:port` of the voters by their IDs, as this server last knew them; none on a client."""

    @property
    def login_codes(self) -> LoginCodes:
        """The codes of `lictor ui`."""

    @property
    def node_id(self) -> str:
        """The node's UUID."""

    @property
    def node_meta(self) -> dict[str, str]:
        """The metadata of this node, as the catalog has it."""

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
        """The registered proxies, and those that run without being registered."""

    @property
    def built_in_links(self) -> BuiltInLinks:
        """The connections of its built-in proxies."""

    @property
    def xds_server(self) -> XdsServer:
        """The xDS server for Envoy proxies."""

    @property
    def proxy_tokens(self) -> ProxyTokens:
        """The tokens that its registered proxies present."""

    @property
    def proxy_inspector(self) -> ProxyInspector:
        """Reports about proxies, including those of other agents."""

    @property
    def traffic(self) -> TrafficCollector:
        """The traffic statistics of this agent's proxies."""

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
        """Explain why no server or leader is available, and what to do. Only meaningful while that is the case."""

    async def ask(self, target: str, token: str) -> tuple[int, bytes, int]:
        """Send a GET to the agent's own API; return status, body, and the response's index (0 for none)."""

    def note_join(self) -> None:
        """Announce that this agent has joined its cluster."""

    async def leave(self) -> None:
        """Leave the cluster."""

    def request_stop(self) -> None:
        """Stop soon, without leaving (again)."""

    async def reload(self) -> str:
        """Reload the configuration, and apply what can change while the agent runs; return an error or ""."""
