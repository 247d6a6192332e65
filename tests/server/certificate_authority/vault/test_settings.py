"""The provider `vault` without a Vault: settings, secrets, logins and the life of tokens."""

import asyncio
import os
from pathlib import Path
from typing import Any

import pytest

from model.errors import RpcError
from server.certificate_authority.vault import lease, login
from server.certificate_authority.vault.lease import Lease, LeaseAction
from server.certificate_authority.vault.secrets import redact, restore
from server.certificate_authority.vault.session import VaultSession
from server.certificate_authority.vault.settings import AuthMethod, VaultSettings, read_settings
from server.certificate_authority.vault.single_flight import SingleFlight

GIVEN = {
    "Address": "https://vault.example:8200/",
    "Token": "s3cret",
    "RootPKIPath": "connect-root/",
    "IntermediatePKIPath": "dc1/connect",
}


def without(*names: str, **more: Any) -> dict[str, Any]:
    return {key: value for key, value in GIVEN.items() if key not in names} | more


def test_settings_are_read_in_any_spelling() -> None:
    spelled = {"address": "http://v", "auth_method": {"type": "jwt", "params": {"role": "r"}}, "root_pki_path": "a"}
    found = read_settings(spelled | {"intermediate_pki_path": "b", "tls_skip_verify": True})
    assert (found.root_pki_path, found.tls_skip_verify, found.auth_method.mount_path) == ("a", True, "jwt")
    found = read_settings(GIVEN)
    assert (found.address, found.root_pki_path) == ("https://vault.example:8200", "connect-root")


@pytest.mark.parametrize(
    ("given", "problem"),
    [
        (without("Token"), "must provide a Vault token or configure a Vault auth method"),
        (without(AuthMethod={"Type": "jwt"}), "not both"),
        (without("RootPKIPath"), "must provide a valid path to a root PKI backend"),
        (without("IntermediatePKIPath"), "must provide a valid path for the intermediate PKI backend"),
        (without(RootPKIPath="a/../sys"), "RootPKIPath is not the path of a mount"),
        (without(RootPKIPath="a\nb"), "RootPKIPath is not the path of a mount"),
        (without("Address"), "Address is invalid: it is required"),
        (without(Address="vault:8200"), "Address is invalid: unsupported protocol scheme"),
        (without(Address="http://u:p@vault"), "Address is invalid: it has a user"),
        (without(Token="a\r\nX-Other: b"), "Token has characters that cannot be sent"),
        (without(CertFile="/c"), "CertFile and KeyFile must be set together"),
        (without(TLSSkipVerify="perhaps"), "cannot parse 'TLSSkipVerify' as bool"),
        (without(RootPKIPath=[]), "'RootPKIPath' expected type 'string'"),
    ],
)
def test_invalid_settings_are_named(given: dict[str, Any], problem: str) -> None:
    with pytest.raises(RpcError, match=problem.replace("(", r"\(")) as caught:
        read_settings(given)
    assert "s3cret" not in str(caught.value)


def test_secrets_are_redacted_and_restored() -> None:
    method = {"Type": "approle", "Params": {"role_id": "r", "secret_id": "s3cret", "unheard_of": "s3cret"}}
    for known in (GIVEN, without("Token", AuthMethod=method)):
        shown = redact(known)
        assert "s3cret" not in repr(shown) and shown["RootPKIPath"] == "connect-root/"
        assert restore(shown | {"LeafCertTTL": "24h"}, known) == known | {"LeafCertTTL": "24h"}
        with pytest.raises(RpcError, match="must be sent again"):
            restore(shown | {"Address": "https://somebody.else"}, known)
    with pytest.raises(RpcError, match="does not stand for a stored secret"):
        restore(redact(GIVEN), {})
    assert "s3cret" not in repr(read_settings(GIVEN))


def settings(kind: str, **params: str) -> VaultSettings:
    method = AuthMethod(type=kind, mount_path=f"my-{kind}", params=params)
    return VaultSettings(auth_method=method, namespace="team")


@pytest.mark.parametrize(
    ("kind", "params", "files", "path", "body"),
    [
        ("kubernetes", {"role": "r"}, {"jwt": login.SERVICE_ACCOUNT}, "", {"role": "r", "jwt": "a.b.c"}),
        ("kubernetes", {"role": "r", "token_path": "/t"}, {"jwt": "/t"}, "", {"role": "r", "jwt": "a.b.c"}),
        ("jwt", {"role": "r", "path": "/t"}, {"jwt": "/t"}, "", {"role": "r", "jwt": "a.b.c"}),
        ("jwt", {"role": "r", "jwt": "x.y.z"}, {}, "", {"role": "r", "jwt": "x.y.z"}),
        ("approle", {"role_id": "r", "secret_id_file_path": "/s"}, {"secret_id": "/s"}, "", None),
        ("userpass", {"username": "a/b", "password": "p"}, {}, "/a%2Fb", {"password": "p"}),
        ("oci", {"role": "r", "request_headers": "h"}, {}, "/r", {"request_headers": "h"}),
        ("github", {"token": "t"}, {}, "", {"token": "t"}),
    ],
)
def test_each_auth_method_builds_its_login_request(
    kind: str, params: dict[str, str], files: dict[str, str], path: str, body: dict[str, str] | None
) -> None:
    given = settings(kind, **params)
    assert login.credential_files(given.auth_method) == files
    ask = login.login_request(given, dict.fromkeys(files, "a.b.c\n"))
    assert (ask.path, ask.namespace) == (f"auth/my-{kind}/login{path}", "team")
    assert ask.body == (body if body is not None else {"role_id": "r", "secret_id": "a.b.c"})


def test_only_credential_files_are_sent() -> None:
    for kind, text in (
        ("jwt", "root:x:0:0:root:/root:/bin/sh"),
        ("jwt", "two words"),
        ("approle", "a\nb"),
        ("jwt", ""),
    ):
        name = "jwt" if kind == "jwt" else "role_id"
        with pytest.raises(RpcError, match=r"does not (hold a JWT|contain a single word)"):
            login.login_request(settings(kind, role="r"), {name: text})
    with pytest.raises(RpcError, match="userpass needs password"):
        login.login_request(settings("userpass", username="u"), {})


async def test_a_pipe_is_rejected_as_a_credential_without_blocking(tmp_path: Path) -> None:
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    try:
        async with asyncio.timeout(60):
            with pytest.raises(RpcError, match="does not contain a single word"):
                await VaultSession(settings("jwt", role="r", path=str(pipe))).renew_access()
    finally:
        os.close(os.open(pipe, os.O_RDWR | os.O_NONBLOCK))  # Unblock any reader that waits for a writer.


async def test_concurrent_waiters_share_one_failure() -> None:
    attempts, tried, fails = SingleFlight(), 0, True

    async def work() -> None:
        nonlocal tried
        async with attempts.attempt():
            tried += 1
            await asyncio.sleep(0)
            if fails:
                raise RpcError("away")

    found = await asyncio.gather(*(work() for _ in range(9)), return_exceptions=True)
    assert [str(one) for one in found] == ["away"] * 9 and tried == 1
    fails = False
    await asyncio.gather(*(work() for _ in range(9)))
    assert tried == 10


def test_a_token_is_renewed_at_half_its_life_and_replaced_near_its_end() -> None:
    auth = {"client_token": "t", "lease_duration": 100, "renewable": True}
    first = lease.from_login(auth, 1000.0)
    assert first is not None
    assert [first.next_action(at) for at in (1000.0, 1049.0, 1050.0)] == [
        LeaseAction.KEEP,
        LeaseAction.KEEP,
        LeaseAction.RENEW,
    ]
    second = first.after_renewal(auth, 1050.0)
    assert (
        second.next_action(1099.0) is LeaseAction.KEEP and not second.is_expired(1149.0) and second.is_expired(1150.0)
    )
    last = second.after_renewal(auth | {"lease_duration": 30}, 1100.0)
    assert last.next_action(1101.0) is LeaseAction.KEEP and last.next_action(1115.0) is LeaseAction.REPLACE
    assert Lease("t", 0.0).next_action(1e9) is LeaseAction.KEEP  # One that never expires.
    assert lease.from_login({"client_token": 5}, 0.0) is None


def test_a_configured_token_keeps_its_end_whoever_looks_it_up() -> None:
    old = lease.from_lookup("t", {"ttl": 40, "creation_ttl": 100, "renewable": True}, 1000.0)
    assert old.next_action(1000.0) is LeaseAction.RENEW
    assert old.find_remaining(1010.0) == old.after_refusal(1005.0).find_remaining(1010.0) == 30
    assert old.after_refusal(1040.0).find_remaining(2000.0) == 0
    assert lease.from_lookup("t", {"ttl": 0, "creation_ttl": 0}, 1000.0).find_remaining(2000.0) is None
