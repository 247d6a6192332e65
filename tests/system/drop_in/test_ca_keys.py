"""Which private keys the built-in CA accepts."""

import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from mesh.identity.certificates import key_pem


@pytest.mark.parametrize(
    ("curve", "line_break", "is_accepted"), [(ec.SECP256R1(), "\n\n", True), (ec.SECP256K1(), "\n", False)]
)
def test_a_private_key_may_have_blank_lines_but_no_unknown_curve(lab, curve, line_break, is_accepted):
    server = lab.start_server()
    key = key_pem(ec.generate_private_key(curve)).replace("\n", line_break)
    response = server.send("PUT", "connect/ca/configuration", {"Provider": "consul", "Config": {"PrivateKey": key}})
    assert (response.status == 200) == is_accepted
