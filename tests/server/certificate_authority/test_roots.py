"""The CA's root rows: which stay trusted, and which certificate issues leaves."""

import asyncio
import time

import pytest

from mesh.identity import certificates
from mesh.naming import CaIdentity
from model.errors import RpcError
from model.go.time import ZERO_TIME, GoTime
from model.structs.connect import CARoot
from server.certificate_authority import limits, roots
from server.certificate_authority.limits import SigningLimits
from server.certificate_authority.provider import IssuingRoot

AUTHORITY = CaIdentity("c.consul")
NOW = time.time()


class Made:
    """A root with its key."""

    def __init__(self, tag: str) -> None:
        self.key = certificates.generate_key()
        self.certificate = certificates.create_root(self.key, AUTHORITY.trust_domain, 1, NOW, 1e8, tag)
        self.pem = certificates.to_pem(self.certificate)

    def intermediate(self) -> str:
        """A certificate for a new key."""
        request, _ = certificates.load_request(certificates.create_request(certificates.generate_key(), AUTHORITY))
        made = certificates.create_intermediate(request, self.certificate, self.key, AUTHORITY, 2, NOW, 1e7)
        return certificates.to_pem(made)

    def cross_signed_by(self, other: "Made") -> str:
        """A certificate that lets clients of the other root trust this one."""
        signed = certificates.cross_sign(self.certificate, other.certificate, other.key, 3, NOW, 1e7)
        return certificates.to_pem(signed)


def test_replacing_an_intermediate_keeps_the_cross_signed_certificate() -> None:
    old, new = Made("old"), Made("new")
    first, second, crossed = new.intermediate(), new.intermediate(), new.cross_signed_by(old)
    row = roots.make_row(IssuingRoot(new.pem, (first,)), "vault", "c", (crossed,))
    assert (row.name, row.intermediate_certs) == ("Vault CA Primary Cert", [first, crossed])
    assert certificates.to_pem(roots.find_issuer(row) or new.certificate) == first
    before = roots.make_row(IssuingRoot(old.pem), "consul", "c")
    rows = roots.rotate([before], row, NOW)
    assert [(one.active, one.rotated_out_at == ZERO_TIME) for one in rows] == [(False, False), (True, True)]
    *_, renewed = roots.rotate(rows, roots.make_row(IssuingRoot(new.pem, (second,)), "vault", "c"), NOW)
    assert renewed.intermediate_certs == [second, crossed]
    assert roots.with_issuer(renewed, first).intermediate_certs == [first, crossed]


def test_a_cross_signed_certificate_is_not_mistaken_for_the_issuer() -> None:
    old, new = Made("old"), Made("new")
    row = roots.make_row(IssuingRoot(new.pem), "consul", "c", (new.cross_signed_by(old),))
    assert roots.find_issuer(row) is None


def test_roots_are_trusted_until_their_last_leaf_expires() -> None:
    signs, kept, over = (
        CARoot(id="a", active=True),
        CARoot(id="b"),
        CARoot(id="c", rotated_out_at=GoTime.from_unix(1e9)),
    )
    assert roots.without_expired([signs, kept, over], 3600.0, 1e9 + 7199) == [signs, kept, over]
    assert roots.without_expired([signs, kept, over], 3600.0, 1e9 + 7200) == [signs, kept]


async def test_concurrent_signing_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "WAIT_TIMEOUT", 0.01)
    turns = SigningLimits()
    async with turns.slot(1):
        with pytest.raises(RpcError, match="Rate limit"):
            async with turns.slot(1):
                pytest.fail("two at once")
        async with turns.slot(0):
            await asyncio.sleep(0)
    async with turns.slot(1):
        await asyncio.sleep(0)
