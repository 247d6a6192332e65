"""A server, an agent with six sidecars, and a peer whose CA's key the test has."""

import asyncio
import base64
import contextlib
import datetime
import json
import os
import signal
import ssl
import subprocess
import time

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from tests.mesh.envoy.apps import HOST
from tests.mesh.envoy.issuer import issuer
from tests.support.process import Agent, free_ports
from tests.support.waiting import until
from tests.system.mesh.guards.streams import open_stream
from tests.system.mesh.live.mesh import Mesh

PROTOCOLS = {"db": "tcp", "api": "http", "feed": "grpc", "cache": "tcp"}
"""The called services at the beginning."""
CALLERS = ("shop", "batch")
BUILT_IN = ("cache", "batch")
ENVOYS = tuple(name for name in (*PROTOCOLS, *CALLERS) if name not in BUILT_IN)
PEER = "east"


def new_key():
    key, pem = ec.generate_private_key(ec.SECP256R1()), serialization.Encoding.PEM
    return key, key.private_bytes(pem, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption())


class Cluster(Mesh):
    def __init__(self, folder, default_allow, program_port):
        self.folder, self._program_port = folder, program_port
        self._peer_key, self._peer_pem = new_key()
        policy = {"default_intention_policy": "allow" if default_allow else "deny"}
        self.server = self._server("server", {}, **policy)
        self.peer = self._server(PEER, {"ca_config": {"private_key": self._peer_pem.decode()}}, datacenter=PEER)
        settings = {
            "data_dir": str(folder / "agent/data"),
            "retry_join": [f"{HOST}:{self.server.ports['serf_lan']}"],
            "retry_interval": "200ms",
            "ports": {"grpc": free_ports(1)[0]},
            "gossip_lan": {"suspicion_mult": 60},
        }
        super().__init__([self.server], Agent(folder / "agent", [f"-config-file={folder}/a.json"], settings | policy))
        names = [*PROTOCOLS, *CALLERS, *((caller, name) for caller in CALLERS for name in PROTOCOLS)]
        self.ports = dict(zip(names, free_ports(len(names)), strict=True))
        """Of the sidecars, and of their upstreams."""
        self.extras = {name: {} for name in (*PROTOCOLS, *CALLERS)}
        """Further fields of the registrations."""
        self._issuers = {(name, forged): issuer(name) for name in ("corp", "partner") for forged in (False, True)}
        self._contexts, self._tokens = {}, {}

    def _server(self, name, connect, **settings):
        settings |= {"server": True, "bootstrap": True, "node_name": name, "data_dir": str(self.folder / name / "data")}
        settings |= {"connect": {"enabled": True, **connect}, "ports": {"grpc_tls": free_ports(1)[0]}}
        # A node that is declared failed gets no calls, as it should, and a restart on a busy machine takes long.
        settings |= {"performance": {"raft_multiplier": 1}, "gossip_lan": {"suspicion_mult": 60}}
        return Agent(self.folder / name, [], settings)

    def start(self, envoy_options):
        self.write_services()
        for agent in (self.server, self.peer, self.agent):
            agent.start()
        self._peer_roots, roots = (agent.until(lambda a=agent: self._roots(a)) for agent in (self.peer, self.agent))
        self._domain = roots["TrustDomain"]
        for name, protocol in PROTOCOLS.items():
            self.write("service-defaults", name, Protocol=protocol)
        for name in (*PROTOCOLS, *CALLERS):
            words = ["connect", "proxy" if name in BUILT_IN else "envoy", f"-sidecar-for={name}"]
            if name in ENVOYS:
                self.admin[name] = free_ports(1)[0]
                words += [f"-admin-bind={HOST}:{self.admin[name]}", "--", "--disable-hot-restart", *envoy_options]
            command, env = self.agent.command(*words)
            with (self.agent.folder / f"envoy-{name}.log").open("ab") as log:
                self.envoys[name] = subprocess.Popen(command, env=env, stdout=subprocess.DEVNULL, stderr=log)
        token = self.agent.until(lambda: self.agent.json("POST", "/v1/peering/token", {"PeerName": PEER}))
        self.peer.json("POST", "/v1/peering/establish", {"PeerName": "west", **token})
        self.write_issuers(forwards=False)
        self.providers = [entry["Name"] for entry in self.agent.json("GET", "/v1/config/jwt-provider")]

    @staticmethod
    def _roots(agent):
        roots = agent.json("GET", "/v1/agent/connect/ca/roots")
        return roots["Roots"] and roots

    def stop(self):
        super().stop()
        for agent in (self.agent, self.server, self.peer):
            if agent.process is not None:
                agent.stop(signal.SIGKILL)

    def write_services(self):
        services = []
        for name, extras in self.extras.items():
            called = PROTOCOLS if name in CALLERS else ()
            upstreams = [{"destination_name": item, "local_bind_port": self.ports[name, item]} for item in called]
            check = {"name": "up", "ttl": "24h", "status": "passing"}
            sidecar = {"port": self.ports[name], "checks": [check], "proxy": {"upstreams": upstreams}}
            port = {} if "ports" in extras else {"port": self._program_port}
            services.append({"name": name, "connect": {"sidecar_service": sidecar}, **port, **extras})
        (self.folder / "a.json").write_text(json.dumps({"services": services}))

    def write_issuers(self, forwards):
        """Write the providers as Istio's document, for a service that does not exist."""
        keys = {name: entry["JSONWebKeySet"] for (name, forged), (entry, _) in self._issuers.items() if not forged}
        rules = [
            {"issuer": name, "jwks": base64.b64decode(item["Local"]["JWKS"]).decode(), "forwardOriginalToken": forwards}
            for name, item in keys.items()
        ]
        document = {"apiVersion": "security.istio.io/v1", "kind": "RequestAuthentication", "metadata": {"name": "all"}}
        document["spec"] = {"selector": {"matchLabels": {"app": "nobody"}}, "jwtRules": rules}
        (self.folder / "issuers.yaml").write_text(json.dumps(document))
        result = self.agent.cli("config", "write", str(self.folder / "issuers.yaml"))
        assert result.returncode == 0, result

    @contextlib.contextmanager
    def frozen_server(self):
        os.kill(self.server.process.pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(self.server.process.pid, signal.SIGCONT)

    def wait_until_applied(self, name, text):
        """Wait until an Envoy uses a listener with some text."""

        def has_text():
            listeners = self.asks(name, "/config_dump?resource=dynamic_listeners").get("configs", ())
            return any(text in json.dumps(item.get("active_state", {}).get("listener")) for item in listeners)

        until(has_text, logs=self.logs)

    def is_draining(self):
        return any(any(self.stats(name, "^listener_manager.total_.*(draining|warming)").values()) for name in ENVOYS)

    # Calls

    def fetch_certificate(self, source):
        leaf = self.agent.json("GET", f"/v1/agent/connect/ca/leaf/{source.name}?ns={source.namespace}")
        self._contexts[source, ""] = self._load((leaf["CertPEM"] + leaf["PrivateKeyPEM"]).encode())

    def _load(self, pem):
        (self.folder / "caller.pem").write_bytes(pem)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.load_cert_chain(self.folder / "caller.pem")
        return context

    def sign_as_peer(self, source, alias):
        """An alias is `second URI`, `first URI` or `DNS name`, and always names the local `shop`."""
        own = x509.UniformResourceIdentifier(
            f"spiffe://{self._peer_roots['TrustDomain']}/ns/default/dc/{PEER}/svc/{source.name}"
        )
        kind = x509.DNSName if alias == "DNS name" else x509.UniformResourceIdentifier
        local = kind(f"spiffe://{self._domain}/ns/default/dc/dc1/svc/shop")
        names = [own] if not alias else [local, own] if alias == "first URI" else [own, local]
        root = x509.load_pem_x509_certificate(self._peer_roots["Roots"][0]["RootCert"].encode())
        (key, pem), now, day = new_key(), datetime.datetime.now(datetime.UTC), datetime.timedelta(days=1)
        builder = x509.CertificateBuilder(root.subject, x509.Name([]), key.public_key(), 7, now - day, now + day)
        builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=True)
        builder = builder.add_extension(x509.KeyUsage(True, *[False] * 8), critical=True)
        certificate = builder.sign(self._peer_key, hashes.SHA256())
        self._contexts[source, alias] = self._load(certificate.public_bytes(serialization.Encoding.PEM) + pem)

    def _sign(self, token):
        if token not in self._tokens:
            sign = self._issuers[token.issuer, token.is_forged][1]
            self._tokens[token] = sign(sub="someone", role=token.role, exp=int(time.time()) + 86400)
        return self._tokens[token]

    async def call(self, call, is_stream):
        """Return the stream if the program has responded, or else the reason. Callers without a sidecar speak TLS."""
        target = call.path + (f"?access_token={self._sign(call.query_token).split()[1]}" if call.query_token else "")
        headers = {"authorization": self._sign(call.header_token)} if call.header_token else {}
        if context := self._contexts.get((call.source, call.alias)):
            name = f"{call.destination}.default.default.{PEER}.external.{self._domain}" if call.source.peer else ""
            connecting = asyncio.open_connection(HOST, self.ports[call.destination], ssl=context, server_hostname=name)
        else:
            connecting = asyncio.open_connection(HOST, self.ports[call.source.name, call.destination])
        return await open_stream(connecting, PROTOCOLS[call.destination], is_stream, target, headers)
