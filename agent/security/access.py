"""Resolves tokens to permissions for the agent's own API, on servers and on clients."""

from pathlib import Path

from agent.config.settings import AclConfig
from agent.security.tokens import AgentTokens
from model.acl.authorizer import ALLOW_ALL, Authorizer
from model.acl.identities import recovery_rules
from server.acl.remote import RemoteTokens
from server.acl.resolver import ConfiguredToken, Resolver
from server.acl.settings import AclSettings


def server_acl_settings(config: AclConfig, primary_datacenter: str = "", data_dir: Path | None = None) -> AclSettings:
    """Return the ACL settings of servers; `data_dir` is the data directory."""
    return AclSettings(
        enabled=config.enabled,
        default_allow=config.default_policy == "allow",
        down_policy=config.down_policy,
        key_list_policy=config.enable_key_list_policy,
        initial_management=config.tokens.initial_management,
        token_replication=config.enable_token_replication,
        token_ttl=config.cache_ttl,
        primary_datacenter=primary_datacenter,
        reset_file=data_dir / "acl-bootstrap-reset" if data_dir is not None else None,
        intention_policy=config.default_intention_policy,
    )


def recovery_identities(tokens: AgentTokens, node: str) -> dict[str, ConfiguredToken]:
    """Return the identity of the recovery token, if any, for resolvers."""
    if not tokens.recovery:
        return {}
    return {tokens.recovery: ConfiguredToken(f"agent-recovery:{node}", recovery_rules(node))}


class TokenAccess:
    """Resolves tokens for the agent's own API: on a server with its `resolver`, elsewhere by queries to servers."""

    def __init__(
        self, settings: AclSettings, node: str, tokens: AgentTokens, resolver: Resolver | None, remote: RemoteTokens
    ) -> None:
        self._settings = settings
        self._node = node
        self._tokens = tokens
        self._resolver = resolver
        self._remote = remote
        self._managed: dict[str, ConfiguredToken] = {}
        tokens.on_change.append(self._update_managed)
        self._update_managed()

    def _update_managed(self) -> None:
        self._managed = recovery_identities(self._tokens, self._node)
        if self._resolver is not None:
            self._resolver.configured_tokens = self._managed

    @property
    def is_enabled(self) -> bool:
        """Whether ACLs are enabled."""
        return self._settings.enabled

    @property
    def allows_connections(self) -> bool:
        """Whether connections that match no intention are allowed."""
        return self._settings.allows_connections

    def configured_accessor(self, secret: str) -> str:
        """Return the accessor ID of a token that only this agent's configuration has; "" for others."""
        managed = self._managed.get(secret)
        return managed.accessor if managed is not None else ""

    def forget_namespace(self, namespace: str) -> None:
        """Drop the cached tokens of a deleted namespace."""
        self._remote.forget_namespace(namespace)

    async def close(self) -> None:
        """Cancel the reads of tokens that are in flight."""
        await self._remote.close()

    async def authorizer(self, secret: str) -> Authorizer:
        """Return the permissions of a token. Raises RpcError when there is no token with this secret."""
        if not self._settings.enabled:
            return ALLOW_ALL
        if self._resolver is not None:
            await self._resolver.prepare(secret)
            return self._resolver.authorizer(secret)
        managed = self._managed.get(secret)
        if managed is not None:  # Works without servers, too.
            return managed.authorizer()
        await self._remote.refresh(secret)
        return self._remote.authorizer(secret)
