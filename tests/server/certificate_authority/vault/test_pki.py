"""Requests to Vault's PKI engines, without a Vault: older versions, missing permissions, and refusals."""

from typing import Any, TypeVar

import pytest

from mesh.identity import certificates
from mesh.naming import CaIdentity
from model.errors import RpcError
from server.certificate_authority.settings import Settings
from server.certificate_authority.vault.api import Plan, VaultResponse
from server.certificate_authority.vault.pki import Pki
from server.certificate_authority.vault.settings import VaultSettings

T = TypeVar("T")
AUTHORITY = CaIdentity("c.consul")
KEY = certificates.generate_key()
ROOT = certificates.create_root(KEY, AUTHORITY.trust_domain, 1, 1.8e9, 1e9, "x")
PEM = certificates.to_pem(ROOT)
NO_HANDLER = VaultResponse(404, errors=("no handler for route",))


def pki(**more: Any) -> Pki:
    return Pki(VaultSettings(root_pki_path="r", intermediate_pki_path="i", **more), Settings(), AUTHORITY)


def carry_out(plan: Plan[T], answers: dict[str, VaultResponse | list[VaultResponse]]) -> tuple[T, list[str]]:
    """Answer a plan's requests; return its result and the requests that it made."""
    asked = []
    try:
        ask = next(plan)
        while True:
            line = f"{ask.method} {ask.path}" + (f" in {ask.namespace}" if ask.namespace else "")
            asked.append(line)
            answer = answers.get(line, NO_HANDLER)
            ask = plan.send(answer.pop(0) if isinstance(answer, list) else answer)
    except StopIteration as end:
        return end.value, asked


def test_missing_engine_and_root_are_created() -> None:
    chain: list[VaultResponse] = [NO_HANDLER, VaultResponse(200, {"ca_chain": PEM})]
    answers: dict[str, VaultResponse | list[VaultResponse]] = {
        "GET r/cert/ca_chain in team": chain,
        "GET sys/mounts/r in team": VaultResponse(400, errors=("No secret engine mount at r/",)),
        "POST sys/mounts/r in team": VaultResponse(204),
        "POST r/root/generate/internal in team": VaultResponse(200),
    }
    found, asked = carry_out(pki(namespace="org", root_pki_namespace="team").ensure_root("tag"), answers)
    assert found == [ROOT]
    assert asked == ["GET r/cert/ca_chain in team", *list(answers)[1:], "GET r/cert/ca_chain in team"]


def test_a_root_that_exists_is_only_read() -> None:
    assert carry_out(pki().ensure_root("tag"), {"GET r/cert/ca_chain": VaultResponse(200, {"ca_chain": PEM})}) == (
        [ROOT],
        ["GET r/cert/ca_chain"],
    )


def test_an_intermediate_certificate_without_its_root_is_the_root() -> None:
    request, _ = certificates.load_request(certificates.create_request(certificates.generate_key(), AUTHORITY))
    alone = certificates.create_intermediate(request, ROOT, KEY, AUTHORITY, 2, 1.8e9, 1e8)
    answer = VaultResponse(200, {"ca_chain": certificates.to_pem(alone)})
    assert carry_out(pki().ensure_root("tag"), {"GET r/cert/ca_chain": answer})[0] == [alone]


def test_a_missing_permission_is_named() -> None:
    refused = VaultResponse(403, errors=("1 error occurred:\n\t* permission denied\n\n",))
    answers: dict[str, VaultResponse | list[VaultResponse]] = {"GET sys/mounts/i": refused, "GET i/ca/pem": refused}
    with pytest.raises(RpcError, match=r"refused GET sys/mounts/i with 403: .* permission denied; the token's"):
        carry_out(pki().request_intermediate(), answers)


def test_a_vault_before_1_11_has_one_issuer() -> None:
    answers: dict[str, VaultResponse | list[VaultResponse]] = {
        "GET i/cert/ca": NO_HANDLER,
        "POST i/intermediate/set-signed": VaultResponse(204),
        "POST i/roles/leaf-cert": VaultResponse(204),
    }
    found, asked = carry_out(pki().activate_issuer(ROOT), answers)
    assert found and asked == ["GET i/cert/ca", "GET i/config/issuers", *list(answers)[1:]]


def test_an_engine_that_lost_the_key_needs_another_certificate() -> None:
    refused = VaultResponse(400, errors=("unable to find existing key",))
    found, asked = carry_out(pki().activate_issuer(ROOT), {"POST i/intermediate/set-signed": refused})
    assert not found and "POST i/roles/leaf-cert" not in asked


def test_an_answer_without_certificates_is_an_error() -> None:
    for text in ("", "nonsense"):
        with pytest.raises(RpcError, match="contains no certificates"):
            carry_out(
                pki().cross_sign(PEM), {"POST r/root/sign-self-issued": VaultResponse(200, {"certificate": text})}
            )


def test_the_root_of_an_old_vault_is_read_from_cert_ca() -> None:
    answers: dict[str, VaultResponse | list[VaultResponse]] = {
        "GET r/cert/ca_chain": VaultResponse(200, {"certificate": ""}),
        "GET r/cert/ca": VaultResponse(200, {"certificate": PEM}),
    }
    assert carry_out(pki().ensure_root("tag"), answers) == ([ROOT], list(answers))


def test_a_busy_vault_is_not_mistaken_for_a_lost_issuer() -> None:
    for status in (412, 429, 503):
        with pytest.raises(RpcError, match=str(status)):
            carry_out(pki().activate_issuer(ROOT), {"GET i/cert/ca": VaultResponse(status)})
