"""The ACL settings of an agent's configuration (`acl {…}`), for servers and clients."""

from pathlib import Path
from typing import NamedTuple


class AclSettings(NamedTuple):
    """Access control as configured. Times in seconds.

    `default_allow` applies where no rule does. `primary_datacenter` ("" for the local one) has authority over policies,
    roles and non-local tokens. `initial_management` is the secret of a management token that the first leader creates.
    To bootstrap again, an operator writes the index of the last bootstrap to `reset_file`.
    """

    enabled: bool = False
    default_allow: bool = True
    down_policy: str = "extend-cache"
    key_list_policy: bool = False
    initial_management: str = ""
    token_replication: bool = False
    token_ttl: float = 30.0
    primary_datacenter: str = ""
    min_expiration: float = 60.0
    reset_file: Path | None = None
    intention_policy: str = ""
    """"allow" or "deny", for connections that match no intention; "" to follow `default_allow`."""

    @property
    def allows_connections(self) -> bool:
        """Whether services may connect when no intention matches."""
        if self.intention_policy:
            return self.intention_policy == "allow"
        return self.default_allow or not self.enabled

    def is_secondary(self, datacenter: str) -> bool:
        """Return whether another datacenter has authority over policies, roles and most tokens."""
        return self.enabled and self.primary_datacenter not in ("", datacenter)

    @property
    def default_policy(self) -> str:
        """ "allow" or "deny": the value of `X-Consul-Default-ACL-Policy`; "allow" while access control is off."""
        return "allow" if self.default_allow or not self.enabled else "deny"
