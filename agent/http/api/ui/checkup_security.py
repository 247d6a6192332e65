"""Collects the facts about an agent's tokens and TLS for `agent.http.api.ui.checkup`."""

import asyncio
import ipaddress
from collections.abc import Callable
from pathlib import Path

from agent.diagnostics.security import AGENT_USER_DROP_INS, AclFacts, SecurityFacts, TlsFacts, TokenState
from agent.http.context import AgentContext
from agent.security.expiries import read_certificate_file
from agent.security.tls_contexts import is_certificate_valid_for
from model.acl.authorizer import Authorizer
from model.errors import ACLNotFound, RpcError
from model.go.errors import format_address

TOKEN_TIMEOUT = 4.0
"""Timeout for resolving a token, in seconds."""


async def collect_security(agent: AgentContext, has_leader: bool) -> SecurityFacts:
    """Return the settings that are in force. Without a leader, the tokens stay unchecked."""
    config, rules = agent.config, agent.security.rules
    cert_file = config.tls.internal_rpc.cert_file
    lacks_name = config.server and cert_file and await asyncio.to_thread(_lacks_name, cert_file, rules.server_name)
    exposed = [address for address in config.http_addrs if config.ports.http > 0 and not _is_local(address)]
    return SecurityFacts(
        acl=await _collect_acl(agent, has_leader) if config.acl.enabled else None,
        tls=TlsFacts(
            rules.verify_incoming,
            rules.dial is not None,
            rules.verify_server_hostname,
            rules.server_name if lacks_name else "",
        ),
        is_encrypted=config.gossip.is_encrypted,
        requires_encryption=config.gossip.lan.verify_incoming and config.gossip.lan.verify_outgoing,
        exposed_http=format_address(exposed[0], config.ports.http) if exposed else "",
        allows_script_checks=config.enable_script_checks,
        is_dev=config.dev,
        shares_user=await asyncio.to_thread(lambda: any(Path("/").glob(AGENT_USER_DROP_INS[1:]))),
    )


def _lacks_name(cert_file: str, name: str) -> bool:
    return not read_certificate_file(cert_file).problem and not is_certificate_valid_for(cert_file, name)


def _is_local(address: str) -> bool:
    try:
        return ipaddress.ip_address(address).is_loopback
    except ValueError:
        return address.startswith("unix://")


async def _collect_acl(agent: AgentContext, has_leader: bool) -> AclFacts:
    config, tokens = agent.config, agent.tokens
    if not has_leader:
        return AclFacts(config.acl.default_policy, *[TokenState.UNCHECKED] * 3)

    def may_look_up(authz: Authorizer) -> bool:
        return authz.allowed_some_anywhere("service", "read") and authz.allowed_some_anywhere("node", "read")

    own, default, dns = await asyncio.gather(
        check_token(agent, tokens.agent, lambda authz: authz.allowed("node", "write", config.node_name)),
        check_token(agent, tokens.default, lambda authz: True),
        check_token(agent, tokens.dns, may_look_up),
    )
    if dns is TokenState.INSUFFICIENT and tokens.dns == tokens.default:  # It was not necessarily meant for DNS.
        dns = TokenState.MISSING
    return AclFacts(config.acl.default_policy, own, default, dns)


async def check_token(agent: AgentContext, secret: str, is_sufficient: Callable[[Authorizer], bool]) -> TokenState:
    """Return whether a token exists and has the permissions for its purpose."""
    try:
        async with asyncio.timeout(TOKEN_TIMEOUT):
            authz = await agent.access.authorizer(secret)
    except ACLNotFound:
        return TokenState.UNKNOWN
    except (RpcError, TimeoutError):
        return TokenState.UNCHECKED
    if not is_sufficient(authz):
        return TokenState.INSUFFICIENT if secret else TokenState.MISSING
    if not secret:
        return TokenState.NOT_NEEDED
    return TokenState.UNRESTRICTED if authz.allowed("acl", "write") else TokenState.SUFFICIENT
