"""docs/spiffe.md, typed on a cluster of `cluster init` by a user who is not root."""

import json
import re

import pytest

from tests.support.netns import Network
from tests.support.terminal import code_blocks
from tests.support.tools import ROOT, need_program
from tests.support.waiting import until
from tests.system.cluster.security.machines import Machine

PAGE = "docs/spiffe.md"
GATEWAY_FILES = """set -e
openssl req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out cert.pem -subj /CN=edge
lictor acl policy create -name=edge -rules='mesh = "read" agent "host1" { policy = "read" }'
lictor acl token create -service-identity=edge -policy-name=edge | sed -n 's/^SecretID: *//p' >edge.token
"""


@pytest.mark.timeout(600)
def test_the_guide_works(tmp_path_factory):
    need_program("openssl")
    vault = need_program("vault")
    with Network() as network:
        host = Machine(network, "host1", tmp_path_factory.mktemp("guide"))
        host.environment |= {"VAULT_ADDR": "http://127.0.0.1:8200", "VAULT_TOKEN": "operator"}
        host.environment["PATH"] += f":{vault.rpartition('/')[0]}"
        (host.home / "identity.py").write_text(code_blocks(PAGE, "python")[0])
        host.type("lictor cluster init")
        host.type("vault server -dev -dev-root-token-id=operator >vault.log 2>&1 &")
        host.until("vault secrets list", "secret/")
        output = host.type("set -e\n" + "".join(code_blocks(PAGE, "sh")).replace("/etc/edge", str(host.home)))
        for text in ("/ns/default/dc/dc1/svc/web\n", "token_meta_role", "All earlier keys are revoked"):
            assert text in output

        for name, text in zip(("service.hcl", "domain.hcl"), code_blocks(PAGE, "hcl"), strict=True):
            (host.home / name).write_text(text.replace("spire.corp.example", "127.0.0.1:1"))
        host.type("lictor validate -quiet ~/.config/lictor/agent.d service.hcl && lictor config write domain.hcl")
        host.until("lictor connect ca trust-domains", "connection refused")
        until(lambda: "mesh.trust_domain.staleness" in host.get("/v1/agent/metrics"))
        assert "Consul has no Workload API" in host.run("lictor migrate check -back")[1]

        keys = host.type("curl -s 127.0.0.1:8500/v1/connect/oidc/keys")
        host.type(GATEWAY_FILES)
        assert host.run("echo 443 >/proc/sys/net/ipv4/ip_unprivileged_port_start", user=False)[0] == 0
        host.type(re.search("`(lictor connect envoy .*?)`", (ROOT / PAGE).read_text())[1] + " >edge.log 2>&1 &")
        address = json.loads(host.get("/v1/catalog/nodes"))[0]["Address"]
        host.until(f"curl -sSk https://{address}/v1/connect/oidc/keys || tail edge.log", keys)
        assert "404" in host.refused(f"curl -fsSk https://{address}/v1/status/leader")
        host.type("lictor snapshot save a.snap && lictor connect ca rotate-jwt-key -revoke")
        new_keys = host.type("curl -s 127.0.0.1:8500/v1/connect/oidc/keys")
        assert new_keys != keys
        host.type("lictor snapshot restore a.snap && lictor cluster stop && lictor cluster start")
        host.until("curl -s 127.0.0.1:8500/v1/connect/oidc/keys", new_keys)
        logs = "".join(path.read_text() for path in host.home.glob(".local/state/lictor/logs/*"))
        assert "published a key" in logs and "Traceback" not in logs and "PRIVATE KEY" not in logs
