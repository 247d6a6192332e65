"""Whatever happens to an agent's own files, the latest roots from the servers are trusted in the end."""

from agent.config.settings import Config, ConfigError
from agent.security import auto_encrypt
from agent.security.tls_contexts import AutoTlsCredentials
from eventloop.tasks import Tasks
from rpc.security import Security, TlsRules


async def test_roots_that_arrive_while_the_certificate_is_being_replaced_are_not_lost(monkeypatch):
    problems = [ConfigError("failed to load cert/key pair: KEY_VALUES_MISMATCH")]

    def create_rules(config, credentials):
        if problems:
            raise problems.pop()
        return TlsRules(mesh_authorities=frozenset({credentials.roots.encode()}))

    monkeypatch.setattr(auto_encrypt, "rpc_rules", create_rules)
    security = Security()
    async with Tasks() as tasks:
        manager = auto_encrypt.TlsManager(lambda: Config(node_name="s1"), security, lambda https: None, tasks)
        manager.update(AutoTlsCredentials(roots="root"))
        assert security.rules.mesh_authorities == frozenset()
        manager.reload()
        assert security.rules.mesh_authorities == {b"root"}
