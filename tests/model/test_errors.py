"""An error has the same class where it is raised and where its text arrives."""

import ast
import copy
import pickle
from pathlib import Path

import pytest

from model import errors
from model.errors import FORWARDED, KnownError, RpcError, classify
from tests.support.sampling import sample_files
from tests.support.sources import list_sources

ROOT = Path(__file__).parents[2]
KNOWN = [cls for cls in vars(errors).values() if isinstance(cls, type) and hasattr(cls, "TEXT")]


@pytest.mark.parametrize("cls", KNOWN)
def test_a_known_error_keeps_its_class_and_text_on_the_way(cls):
    error = cls("detail").prefixed(FORWARDED).prefixed("raft apply failed: ")
    for arrived in (error, classify(error.text), pickle.loads(pickle.dumps(error)), copy.copy(error)):
        assert type(arrived) is cls
        assert str(arrived) == arrived.text == f"raft apply failed: {FORWARDED}{cls.TEXT}: detail"
        assert arrived.own_text == f"{cls.TEXT}: detail"


@pytest.mark.parametrize(
    ("text", "cls"),
    [
        ("rpc error making call: No cluster leader", errors.NoLeader),
        ("token does not exist: ACL not found", errors.ACLNotFound),
        ('ACL not found: auth method "k8s" not found', errors.AuthMethodNotFound),
        ("rpc: can't find method Operator.Load", errors.UnknownMethod),
        ("Permission denied: token lacks permission 'key:read' on \"No cluster leader\"", errors.PermissionDenied),
        ('* failed to exchange peering secret through address "a": No cluster leader', errors.SecretExchangeFailed),
        ("raft apply failed: leadership lost while committing log", errors.WriteFailed),
        ("rpc error making call: EOF", errors.ForwardingInterrupted),
        ("EOF is not a valid name", RpcError),
    ],
)
def test_the_first_known_text_decides_the_class(text, cls):
    assert type(classify(text)) is cls


def test_a_rate_limit_says_when_to_retry():
    assert classify('RPC rate limit exceeded: operators have set the limit "a", retry in 12s').retry_seconds == 12
    assert errors.RateLimited().retry_seconds is None


def test_an_error_that_only_this_process_knows_loses_its_class_with_a_prefix():
    assert type(errors.StaleCommand("changed").prefixed("raft apply failed: ")) is RpcError


def hides_a_class(call: ast.AST) -> bool:
    """Return whether a call makes a plain RpcError whose text would get another class where it arrives."""
    if not (isinstance(call, ast.Call) and isinstance(call.func, ast.Name) and call.func.id == "RpcError"):
        return False
    for node in ast.walk(call):
        if isinstance(node, ast.Constant) and isinstance(classify(str(node.value)), KnownError):
            return True
        if isinstance(node, ast.Attribute) and node.attr == "TEXT":
            return True
        if isinstance(node, ast.FormattedValue) and ast.unparse(node.value) == "error.text":
            return True
    return False


def test_no_plain_error_is_made_from_a_known_one():
    found = [
        f"{path.relative_to(ROOT)}:{node.lineno}"
        for path in sample_files(list_sources("agent", "server", "kv", "mesh", "rpc"))
        if "RpcError(" in (source := path.read_text())
        for node in ast.walk(ast.parse(source))
        if hides_a_class(node)
    ]
    assert found == []
