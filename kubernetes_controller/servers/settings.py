"""The configuration of a server that runs in a Pod. Pure, except for the random keys."""

import base64
import os
import time
import uuid
from typing import Any, NamedTuple

from kubernetes_controller.manifests.servers import HEADLESS_SERVICE
from kubernetes_controller.manifests.values import DATA_PORT, SERVER, XDS_PORT
from kubernetes_controller.secrets import CA, CA_KEY, VALIDITY_DAYS
from mesh.identity.agent_ca import CertificateAndKey, CertificateSpec, create_authority, issue_certificate

GOSSIP, TOKEN = "gossip", "token"
KEYS = (CA, CA_KEY, GOSSIP, TOKEN)
"""The keys of the Secret that all servers share."""
CONFIG_FILE, AUTHORITY_FILE, TRUST_FILE = "server.json", "ca.pem", "trust.txt"
"""Files in the configuration's directory."""


def generate_secrets() -> dict[str, str]:
    """Generate the secrets that all servers share."""
    authority = create_authority(time.time(), VALIDITY_DAYS)
    return {
        CA: authority.certificate,
        CA_KEY: authority.key,
        GOSSIP: base64.b64encode(os.urandom(32)).decode(),
        TOKEN: str(uuid.uuid4()),
    }


class ServerPod(NamedTuple):
    """The Pod that a server runs in."""

    name: str
    namespace: str
    address: str

    @property
    def stateful_set(self) -> str:
        """The name of its StatefulSet."""
        return self.name.rpartition("-")[0]

    @property
    def stateful_set_path(self) -> str:
        """The path of that in Kubernetes' API."""
        return f"/apis/apps/v1/namespaces/{self.namespace}/statefulsets/{self.stateful_set}"

    def list_names(self, replicas: int) -> list[str]:
        """Return the names of the Pods that its StatefulSet has with a number of replicas."""
        return [f"{self.stateful_set}-{number}" for number in range(replicas)]

    def host_of(self, name: str) -> str:
        """Return the name in DNS of another Pod."""
        return f"{name}.{HEADLESS_SERVICE}.{self.namespace}.svc"


def create_server_certificate(secrets: dict[str, str], pod: ServerPod, datacenter: str) -> CertificateAndKey:
    """Issue a server's certificate for all names at which it is reached; reissued at each start."""
    names = (f"{SERVER}.{pod.namespace}.svc", f"{SERVER}.{pod.namespace}", SERVER)
    request = CertificateSpec("server", datacenter, dns_names=names, addresses=(pod.address,), days=VALIDITY_DAYS - 1)
    return issue_certificate(CertificateAndKey(secrets[CA], secrets[CA_KEY]), request, time.time())


def agent_config(
    secrets: dict[str, str], pod: ServerPod, expect: int, datacenter: str, directory: str, data: str, has_trust: bool
) -> dict[str, Any]:
    """Return the agent's configuration; its certificate is in the directory as `server.pem` and `server-key.pem`."""
    trust = {"initial_trust_file": f"{directory}/{TRUST_FILE}"} if has_trust else {}
    return {
        "server": True,
        "bootstrap_expect": expect,
        "datacenter": datacenter,
        "node_name": pod.name,
        "data_dir": data,
        "bind_addr": pod.address,
        "client_addr": "0.0.0.0",
        # Plain HTTP is only for `kubectl exec` and `kubectl port-forward`.
        "addresses": {"http": "127.0.0.1"},
        "ports": {"http": 8500, "https": DATA_PORT, "grpc": -1, "grpc_tls": XDS_PORT, "dns": 8600},
        "retry_join": [pod.host_of(name) for name in pod.list_names(expect) if name != pod.name],
        "retry_interval": "2s",
        "encrypt": secrets[GOSSIP],
        "tls": {
            "defaults": {
                "ca_file": f"{directory}/{AUTHORITY_FILE}",
                "cert_file": f"{directory}/server.pem",
                "key_file": f"{directory}/server-key.pem",
                "verify_outgoing": True,
            },
            "internal_rpc": {"verify_incoming": True, "verify_server_hostname": True},
        },
        "acl": {
            "enabled": True,
            "default_policy": "deny",
            "tokens": {"initial_management": secrets[TOKEN], "agent": secrets[TOKEN]},
        },
        # This is how agents on other hosts get their certificates.
        "auto_encrypt": {"allow_tls": True},
        "connect": {"enabled": True, **trust},
        "ui_config": {"enabled": True},
    }
