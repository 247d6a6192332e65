"""Which datacenter serves each method. `tests/system/drop_in/test_primary_outage.py` compares that with Consul."""

import contextlib

import msgspec
import pytest

from model.errors import RpcError
from model.methods import METHODS, ServedBy
from model.structs.acl import ACLToken
from server.acl.remote import RemoteTokens
from server.acl.resolver import Resolver
from server.acl.settings import AclSettings
from server.query.datacenters import is_for_primary
from tests.server.endpoints.fake import FakeServer

REPLICATED = ("ACL.Policy", "ACL.Role", "ACL.Token", "ConfigEntry.", "FederationState.", "Intention.", "Namespace.")
"""The methods for rows that secondary datacenters copy from the primary one."""
WRITES = ("Set", "Delete", "Clone", "Apply", "ApplyDocuments", "Write")
OTHER_PRIMARY_METHODS = (
    "ACL.BootstrapTokens",
    "ACL.Logout",
    "ConfigEntry.ListDocuments",
    "ConnectCA.RotateJWTKey",
    "ConnectCA.Rotate",
    "ConnectCA.Revoke",
    "ConnectCA.RevocationStatus",
)
LOCAL, GLOBAL, UNKNOWN = (f"00000000-0000-4000-8000-00000000001{digit}" for digit in range(3))


def secondary(has_acls=True, token_replication=False):
    server = FakeServer()
    server.datacenter = "dc2"
    server.elsewhere = {"dc1": ["10.0.0.1:8300"]}
    settings = AclSettings(enabled=has_acls, primary_datacenter="dc1", token_replication=token_replication)
    server.acl = Resolver(settings, "dc2", lambda: server.store, server.now_nanoseconds)
    return server


def with_token(server, accessor, is_local):
    server.store.acl.tokens.put(ACLToken(accessor_id=accessor, secret_id=accessor[::-1], local=is_local))
    return server


def test_exactly_the_writes_of_replicated_rows_may_need_the_primary():
    """A write that a secondary datacenter applied itself would be undone by the next replication."""
    expected = {name for name in METHODS if name.startswith(REPLICATED) and name.endswith(WRITES)}
    found = {name for name, method in METHODS.items() if method.served_by in (ServedBy.PRIMARY, ServedBy.TOKEN_OWNER)}
    assert found == expected.union(OTHER_PRIMARY_METHODS)


@pytest.mark.parametrize("name", [name for name, method in METHODS.items() if method.served_by is ServedBy.PRIMARY])
async def test_a_secondary_passes_on_what_the_primary_serves(name):
    server = secondary()
    with pytest.raises(RpcError, match="connection refused"):
        await server.call(name, datacenter="dc2")
    assert [(method, args.datacenter) for method, args, _ in server.forwarded] == [(name, "dc1")]


def test_a_secondary_serves_all_other_methods_itself():
    server = secondary()
    for name, method in METHODS.items():
        if method.served_by is ServedBy.REQUESTED:
            assert not is_for_primary(server, name, method.args()), name


async def test_a_secondary_without_acls_does_not_pass_their_calls_on():
    server = secondary(has_acls=False)
    with pytest.raises(RpcError, match="ACL support disabled"):
        await server.call("ACL.PolicyDelete", policy_id=UNKNOWN)
    assert not server.forwarded


@pytest.mark.parametrize(("accessor", "expected"), [(LOCAL, False), (GLOBAL, True), (UNKNOWN, True)])
def test_only_a_local_token_is_changed_in_the_secondary(accessor, expected):
    server = with_token(with_token(secondary(token_replication=True), LOCAL, True), GLOBAL, False)
    token = ACLToken(accessor_id=accessor)
    fields = {
        "ACL.TokenSet": {"acl_token": msgspec.structs.replace(token, local=accessor == LOCAL)},
        "ACL.TokenClone": {"acl_token": token},
        "ACL.TokenDelete": {"token_id": accessor},
    }
    for name, values in fields.items():
        assert is_for_primary(server, name, METHODS[name].args(**values)) is expected, name


@pytest.mark.parametrize("token_replication", [True, False])
def test_tokens_are_read_in_the_primary_unless_they_are_replicated(token_replication):
    server = secondary(token_replication=token_replication)
    names = [name for name, method in METHODS.items() if method.served_by is ServedBy.TOKEN_HOLDER]
    assert names == ["ACL.TokenBatchRead", "ACL.TokenList", "ACL.TokenRead"]
    for name in names:
        assert is_for_primary(server, name, METHODS[name].args()) is not token_replication, name


async def test_a_list_from_the_primary_leaves_out_its_local_tokens():
    server = secondary()
    with contextlib.suppress(RpcError):
        await server.call("ACL.TokenList", include_local=True, include_global=True)
    ((_, args, _),) = server.forwarded
    assert (args.include_local, args.include_global) == (False, True)


@pytest.mark.parametrize("name", ["AutoConfig.InitialConfiguration", "AutoEncrypt.Sign"])
async def test_a_caller_without_a_certificate_reaches_no_other_datacenter(name):
    server = secondary()
    with pytest.raises(RpcError, match="mismatched datacenter"):
        await server.call(name, datacenter="dc1")
    assert not server.forwarded


async def test_the_status_does_not_wait_for_the_primary_to_resolve_a_token():
    server, asked = secondary(), []

    async def read_token(args):
        asked.append(args)
        raise RpcError("down")

    server.acl.remote_tokens = RemoteTokens(server.acl.settings, "dc2", "dc1", read_token)
    await server.call("Status.Leader")
    assert not asked
    await server.call("Catalog.ListNodes")
    assert asked
