"""Three servers with ACLs that configure the proxies of Pods, and an agent with sidecars and a gateway.

It needs a network namespace of its own.
"""

import asyncio
import base64
import contextlib
import http.client
import json
import os
import signal
import ssl
import subprocess
import time
import urllib.request
import uuid

from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa

from tests.mesh.envoy.apps import HOST
from tests.support import fork_client
from tests.support.process import LICTOR, Agent, free_ports
from tests.support.waiting import until
from tests.system.mesh.guards.changes import compose_policy, compose_sources
from tests.system.mesh.guards.faults.links import Link
from tests.system.mesh.guards.faults.rules import (
    BUILT_IN,
    DIRECT,
    ENVOYS,
    GATEWAY,
    GUARDS,
    LOCAL,
    PODS,
    POLICIES,
    PROTOCOLS,
    PROXIES,
    ROUTED,
    TRANSPARENT,
)
from tests.system.mesh.guards.streams import open_stream

ROOT = "10000000-0000-4000-8000-000000000001"
SERVERS = ("127.0.0.11", "127.0.0.12", "127.0.0.13")
PORTS = {"http": 8500, "dns": -1, "serf_lan": 8301, "server": 8300, "grpc": 8502}


class Node(Agent):
    """An agent with the default ports at its own address. Requests have the management token."""

    def __init__(self, folder, host, words, **settings):
        tokens = dict.fromkeys(("initial_management", "agent", "config_file_service_registration"), ROOT)
        settings |= {"acl": {"enabled": True, "default_policy": "deny", "tokens": tokens}, "ports": PORTS}
        settings |= {"node_name": folder.name, "data_dir": str(folder / "data"), "client_addr": host}
        settings |= {"retry_join": SERVERS, "retry_interval": "200ms", "connect": {"enabled": True}}
        super().__init__(folder, words, settings, host)
        self.is_up = True

    def request(self, method, path, body=None, seconds=15):
        with contextlib.closing(http.client.HTTPConnection(self.host, PORTS["http"], timeout=seconds)) as connection:
            connection.request(method, path, body and json.dumps(body), {"X-Consul-Token": ROOT})
            response = connection.getresponse()
            return response.status, response.read()


class Cluster:
    def __init__(self, folder, default_allow, gateway_kind, program_port, loads_on_first_call):
        self._transparent = {"Mode": "transparent", "Config": {"envoy_load_on_first_call": loads_on_first_call}}
        self.folder, self._gateway_kind, self._program_port = folder, gateway_kind, program_port
        policy = {"default_intention_policy": "allow" if default_allow else "deny"}
        self.servers = [
            Node(folder / f"server{number}", host, [], server=True, bootstrap_expect=3, **policy)
            for number, host in enumerate(SERVERS, 1)
        ]
        self.agent = Node(folder / "agent", HOST, [f"-config-file={folder}/services.json"], **policy)
        names = [*PROXIES, *(("shop", name) for name in PROTOCOLS), *((GATEWAY, name) for name in ROUTED)]
        self._ports = dict(zip(names, free_ports(len(names)), strict=True))
        self.links = {
            name: Link(SERVERS if name in PODS else [HOST], PORTS["http" if name == BUILT_IN else "grpc"])
            for name in PROXIES
        }
        self._key = rsa.generate_private_key(65537, 2048)
        self._processes, self._virtual_addresses = [], {}
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._context.check_hostname, self._context.verify_mode = False, ssl.CERT_NONE

    # The operator

    def _choose_server(self):
        return next((server for server in self.servers if server.is_up), self.servers[0])

    def request(self, method, path, body=None):
        """Send a request to a running server, until it succeeds."""
        return until(lambda: [self._choose_server().json(method, f"/v1/{path}", body)], interval=0.5)[0]

    def write(self, kind, name, is_present=True, **fields):
        if is_present:
            self.request("PUT", "config", {"Kind": kind, "Name": name, **fields})
        else:
            self.request("DELETE", f"config/{kind}/{name}")

    def cli(self, *words):
        address = f"{self._choose_server().host}:{PORTS['http']}"
        return fork_client.run(words, {**os.environ, "CONSUL_HTTP_ADDR": address, "CONSUL_HTTP_TOKEN": ROOT})

    def write_rules(self, before, after):
        for name in GUARDS:
            old, new = before and before.services[name], after.services[name]
            if name != GATEWAY and (not old or old.intentions != new.intentions):
                sources = compose_sources(new.intentions)
                self.write("service-intentions", name, sources, Sources=sources)
            for policy in new.policies ^ (old.policies if old else set()):
                entry = f"{name}-{POLICIES.index(policy)}"
                fields = compose_policy(name, policy, "Gateways" if name == GATEWAY else "Services")
                self.write("workload-policy", entry, policy in new.policies, **fields)

    def is_critical(self, name):
        rows = self.request("GET", f"health/{'service' if name == GATEWAY else 'connect'}/{name}")
        return all(any(check["Status"] == "critical" for check in row["Checks"]) for row in rows)

    def save_state(self, name):
        """Write the checks, the statuses, and what the Envoys say about themselves to a new folder."""
        (folder := self.folder / name).mkdir()
        for proxy in ENVOYS:
            for path in ("clusters", "stats", "config_dump"):
                url = f"http://{HOST}:{_find_admin_port(proxy)}/{path}"
                with contextlib.suppress(OSError), urllib.request.urlopen(url, timeout=5) as response:
                    (folder / f"{proxy}-{path}").write_bytes(response.read())
        for file, path in {"checks": "health/state/any", "statuses": "connect/proxies"}.items():
            with contextlib.suppress(OSError):
                (folder / file).write_bytes(self._choose_server().request("GET", f"/v1/{path}?pretty")[1])

    # Tokens

    def create_token(self, name, secret):
        token = {"Description": name, "SecretID": secret, "ServiceIdentities": [{"ServiceName": name}]}
        token |= {"Policies": [{"Name": "proxy"}]}
        until(lambda: secret in self.list_tokens(name) or self._choose_server().json("PUT", "/v1/acl/token", token))

    def list_tokens(self, name):
        return {
            token["SecretID"]: token["AccessorID"]
            for token in self.request("GET", "acl/tokens")
            if any(identity["ServiceName"] == name for identity in token.get("ServiceIdentities") or ())
        }

    def delete_tokens(self, name):
        """Delete the tokens of a proxy, and return their secrets."""
        tokens = self.list_tokens(name)
        for accessor in tokens.values():
            path = f"/v1/acl/token/{accessor}"
            until(lambda path=path: self._choose_server().request("DELETE", path)[0] in (200, 403, 404))
        return list(tokens)

    def offer_credential(self, name):
        """Write the file from which a proxy gets its token: by a login for a Pod."""
        if name in PODS:
            parts = (
                {"alg": "RS256", "typ": "JWT"},
                {"sub": name, "iat": int(time.time()), "exp": int(time.time()) + 86400},
            )
            text = ".".join(_encode(json.dumps(part).encode()) for part in parts)
            text += "." + _encode(self._key.sign(text.encode(), padding.PKCS1v15(), hashes.SHA256()))
        else:
            self.create_token(name, text := str(uuid.uuid4()))
        (self.folder / f"{name}.token").write_text(text)

    def withhold_credential(self, name):
        if name in PODS:
            (self.folder / f"{name}.token").write_text("expired")

    # Starting

    def start(self, world, is_redirected):
        self._write_services()
        for node in (*self.servers, self.agent):
            node.start()
        self._set_up_logins()
        for name, protocol in PROTOCOLS.items():
            self.write("service-defaults", name, Protocol=protocol)
        self.request("PUT", "config", {"Kind": "mesh", "TransparentProxy": {"MeshDestinationsOnly": True}})
        self._write_routes()
        self.write_rules(None, world)
        leaf = self.request("GET", f"agent/connect/ca/leaf/{DIRECT}")
        (self.folder / "caller.pem").write_text(leaf["CertPEM"] + leaf["PrivateKeyPEM"])
        self._context.load_cert_chain(self.folder / "caller.pem")
        for name in PODS:
            self._register_pod(name)
        for name in PROTOCOLS:
            rows = until(lambda name=name: self.request("GET", f"catalog/connect/{name}"))
            self._virtual_addresses[name] = rows[0]["ServiceTaggedAddresses"]["consul-virtual"]["Address"]
        for name in PROXIES:
            self.offer_credential(name)
            self._start_proxy(name)
        if is_redirected:
            self._redirect()

    def _describe_proxy(self, name):
        upstreams = [{"DestinationName": item, "LocalBindPort": self._ports["shop", item]} for item in PROTOCOLS]
        return {"shop": {"Upstreams": upstreams}, TRANSPARENT: self._transparent}.get(name, {})

    def _write_services(self):
        checks = [{"name": "up", "ttl": "24h", "status": "passing"}]
        gateway = {"name": GATEWAY, "kind": self._gateway_kind, "address": HOST, "port": self._ports[GATEWAY]}
        services = [{**gateway, "checks": checks}]
        for name in LOCAL:
            if name != GATEWAY:
                sidecar = {"port": self._ports[name], "checks": checks, "proxy": self._describe_proxy(name)}
                services.append({"name": name, "port": self._program_port, "connect": {"sidecar_service": sidecar}})
        (self.folder / "services.json").write_text(json.dumps({"services": services}))

    def _set_up_logins(self):
        self.request("PUT", "acl/policy", {"Name": "proxy", "Rules": 'mesh = "read" agent_prefix "" {policy = "read"}'})
        key = self._key.public_key().public_bytes(
            serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
        )
        config = {"JWTValidationPubKeys": [key.decode()], "ClaimMappings": {"sub": "name"}}
        self.request("PUT", "acl/auth-method", {"Name": "pods", "Type": "jwt", "Config": config})
        rule = {"AuthMethod": "pods", "BindType": "service", "BindName": "${value.name}"}
        self.request("PUT", "acl/binding-rule", rule)

    def _write_routes(self):
        ports = {name: self._ports[GATEWAY, name] for name in ROUTED}
        if self._gateway_kind == "ingress-gateway":
            listeners = [
                {"Port": port, "Protocol": PROTOCOLS[name], "Services": [{"Name": name, "Hosts": ["*"]}]}
                for name, port in ports.items()
            ]
            self.write("ingress-gateway", GATEWAY, Listeners=listeners)
            return
        listeners = [{"Name": name, "Port": port, "Protocol": "http"} for name, port in ports.items()]
        self.write("api-gateway", GATEWAY, Listeners=listeners)
        for name in ROUTED:
            parent = {"Kind": "api-gateway", "Name": GATEWAY, "SectionName": name}
            self.write("http-route", f"to-{name}", Parents=[parent], Rules=[{"Services": [{"Name": name}]}])

    def _register_pod(self, name):
        """Register what the controller would."""
        instance = {"ID": name, "Service": name, "Address": HOST, "Port": self._program_port, "Meta": {"pod-uid": name}}
        proxy = {"DestinationServiceName": name, "DestinationServiceID": name, "LocalServicePort": self._program_port}
        sidecar = instance | dict.fromkeys(("ID", "Service"), f"{name}-sidecar-proxy")
        sidecar |= {"Kind": "connect-proxy", "Port": self._ports[name], "Proxy": proxy | self._describe_proxy(name)}
        for service in (instance, sidecar):
            self.request("PUT", "catalog/register", {"Node": "k-virtual", "Address": HOST, "Service": service})

    def _start_proxy(self, name):
        port, file, environment = self.links[name].port, self.folder / f"{name}.token", {}
        if name in PODS:
            words = ["kubernetes", "proxy", f"-servers={','.join(SERVERS)}", f"-number={PODS.index(name)}"]
            words += [f"-http-port={PORTS['http']}", f"-grpc-port={port}"]
            words += ["-auth-method=pods", f"-bearer-token-file={file}"]
            environment = {"POD_NAMESPACE": "default", "POD_NAME": name, "POD_UID": name, "NODE_NAME": "k"}
        elif name == BUILT_IN:
            words = ["connect", "proxy", f"-sidecar-for={name}", f"-token-file={file}", f"-http-addr={HOST}:{port}"]
        else:
            kind = self._gateway_kind.removesuffix("-gateway")
            own = [f"-gateway={kind}", f"-proxy-id={name}"] if name == GATEWAY else [f"-sidecar-for={name}"]
            words = ["connect", "envoy", *own, f"-token-file={file}", f"-grpc-addr={HOST}:{port}"]
            words += [f"-http-addr={HOST}:{PORTS['http']}", f"-admin-bind={HOST}:{_find_admin_port(name)}"]
        if name != BUILT_IN:
            words += ["--", "--concurrency", "1", "--disable-hot-restart"]
        with (self.folder / f"{name}.log").open("ab") as log:
            options = {"env": os.environ | environment, "stdout": log, "stderr": log, "start_new_session": True}
            self._processes.append(subprocess.Popen([LICTOR, *words], **options))

    def _redirect(self):
        """Only calls to virtual addresses leave the loopback network, so the proxy needs no user of its own."""
        for words in ("address add 10.9.9.1/32 dev lo", "route add 240.0.0.0/4 dev lo src 10.9.9.1"):
            subprocess.run(["ip", *words.split()], check=True, timeout=30)
        words = f"-proxy-inbound-port={self._ports[TRANSPARENT]}", "-proxy-uid=4242"
        result = self.cli("connect", "redirect-traffic", *words)
        assert result.returncode == 0, result

    def stop(self):
        for process in self._processes:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        for node in (self.agent, *self.servers):
            if node.process is not None:
                node.stop(signal.SIGKILL)
        for link in self.links.values():
            link.close()

    # Calls

    async def call(self, call, is_stream):
        """Return the stream if the program has responded, or else the reason."""
        caller, name = call.source.name, call.destination
        if caller == DIRECT:
            connecting = asyncio.open_connection(HOST, self._ports[name], ssl=self._context, server_hostname="")
        elif caller == TRANSPARENT:
            connecting = asyncio.open_connection(self._virtual_addresses[name], 80)
        else:
            connecting = asyncio.open_connection(HOST, self._ports[caller, name])
        return await open_stream(connecting, PROTOCOLS[name], is_stream, call.path, {})


def _find_admin_port(name):
    return 19000 + (*PODS, *LOCAL).index(name)


def _encode(data):
    return base64.urlsafe_b64encode(data).decode().rstrip("=")
