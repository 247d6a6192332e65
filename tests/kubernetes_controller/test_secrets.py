"""The CAs in the installation's Secrets are renewed, and earlier copies of them keep working."""

import asyncio
import subprocess
import time

import pytest

from kubernetes_controller.secrets import CA, CA_KEY, ensure_secret, renew_authority
from mesh.identity.agent_ca import CertificateAndKey, CertificateSpec, create_authority, issue_certificate
from mesh.identity.certificates import load_certificate
from tests.kubernetes_controller.object_store import ObjectStore
from tests.support.tools import need_program

YEAR = 365 * 86400


@pytest.mark.parametrize("name", ["", "lictor webhook"])
def test_a_ca_of_0_8_is_renewed_once(tmp_path, name):
    now, api = time.time(), ObjectStore()
    old = create_authority(now - 9 * YEAR, 3650, common_name=name)
    api.put_secret("a", {CA: old.certificate, CA_KEY: old.key})
    data, again = [asyncio.run(ensure_secret(api, "lictor", "a", None, [CA_KEY])) for _ in range(2)]
    assert data == again and api.writes == 1 and data[CA_KEY] == old.key
    assert load_certificate(data[CA]).not_valid_after_utc.timestamp() > now + 99 * YEAR
    new = CertificateAndKey(data[CA], data[CA_KEY])
    for trusted, issuer in ((old, new), (new, old)):
        (tmp_path / "ca.pem").write_text(trusted.certificate)
        (tmp_path / "leaf.pem").write_text(issue_certificate(issuer, CertificateSpec("server"), now).certificate)
        need_program("openssl")
        subprocess.run(["openssl", "verify", "-CAfile", "ca.pem", "leaf.pem"], cwd=tmp_path, check=True)


def test_an_operators_ca_is_left_alone():
    own, generated = create_authority(time.time(), 5, common_name="corp"), create_authority(time.time(), 5)
    for data in ({CA: own.certificate, CA_KEY: own.key}, {CA: generated.certificate}, {}):
        assert renew_authority(data, time.time()) == data
