"""Which of an engine's certificates lead to its root, in whatever order Vault lists them."""

import datetime
import itertools
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from server.certificate_authority.vault.chains import path_to_root

NOW = 1.8e9


class Authority(NamedTuple):
    """A name with its key."""

    name: str
    key: ec.EllipticCurvePrivateKey

    def sign(self, other: "Authority", days: float) -> x509.Certificate:
        """A certificate for another authority, or for itself, that expires in `days` days."""
        now = datetime.datetime.fromtimestamp(NOW, datetime.UTC)
        return (
            x509.CertificateBuilder(_name(self), _name(other), other.key.public_key(), x509.random_serial_number())
            .not_valid_before(now - datetime.timedelta(days=100))
            .not_valid_after(now + datetime.timedelta(days=days))
            .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
            .sign(self.key, hashes.SHA256())
        )


def _name(authority: Authority) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, authority.name)])


def made(name: str) -> Authority:
    return Authority(name, ec.generate_private_key(ec.SECP256R1()))


OLD, NEW, ISSUING = made("Corp 2020"), made("Corp 2025"), made("Mesh issuing")


def test_a_renewed_root_is_the_root() -> None:
    before, after = OLD.sign(OLD, 1), OLD.sign(OLD, 3650)
    assert path_to_root([after, before], NOW) == [after]
    assert path_to_root([after, before], NOW, before) == [after]
    issuing = OLD.sign(ISSUING, 365)
    assert path_to_root([issuing, before, after], NOW, before) == [issuing, after]


def test_a_root_that_a_successor_has_signed_ends_the_chain() -> None:
    old, new = OLD.sign(OLD, 1000), NEW.sign(NEW, 3650)
    crossed, issuing = NEW.sign(OLD, 1000), OLD.sign(ISSUING, 365)
    for rest in itertools.permutations([old, crossed, new]):
        assert path_to_root([issuing, *rest], NOW) == [issuing, old]
        assert path_to_root([issuing, *rest], NOW, new) == [issuing, crossed, new]
        assert path_to_root([issuing, *rest], NOW + 2000 * 86400) == [issuing, crossed, new]


def test_a_chain_without_a_root_is_returned_as_far_as_it_goes() -> None:
    issuing = OLD.sign(ISSUING, 365)
    assert path_to_root([issuing, NEW.sign(NEW, 1)], NOW) == [issuing]
    assert path_to_root([], NOW) == []
