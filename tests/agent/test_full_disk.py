"""Tokens and gossip keys change only if they can be stored."""

from pathlib import Path

import pytest

from agent.config.settings import AclConfig
from agent.security.tokens import AgentTokens
from gossip.keyring import Keyring
from gossip.serf import key_queries
from model.durable_files import StorageError

FIRST, SECOND, THIRD = (bytes([number]) * 16 for number in range(3))


async def test_a_token_that_cannot_be_stored_is_not_used(tmp_path: Path) -> None:
    config = AclConfig(enable_token_persistence=True)
    tokens = AgentTokens(config, tmp_path / "missing")
    with pytest.raises(StorageError, match="failed to persist the token: no such file or directory"):
        await tokens.set("default", "refused")
    assert tokens.default == ""
    (tmp_path / "missing").mkdir()
    await tokens.set("agent", "accepted")
    restarted = AgentTokens(config, tmp_path / "missing")
    assert (restarted.default, restarted.agent) == ("", "accepted")


@pytest.mark.parametrize(
    ("operation", "key"), [(key_queries.INSTALL, THIRD), (key_queries.USE, SECOND), (key_queries.REMOVE, SECOND)]
)
def test_a_keyring_that_cannot_be_stored_is_unchanged(operation: str, key: bytes) -> None:
    keyring = Keyring([FIRST, SECOND])
    response = key_queries.handle_query(operation, key_queries.encode_request(key), keyring, lambda _: "full", 1024)
    assert key_queries.build_report(1, {"node": response}).messages == {"node": "full"}
    assert keyring.keys == [FIRST, SECOND]
