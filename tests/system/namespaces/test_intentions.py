"""Built-in proxies of a real agent tell callers with equal names apart by their namespaces."""

import contextlib
import json
import os
import subprocess
from pathlib import Path
from typing import Any

from tests.support.process import Agent, dev_agent, free_ports
from tests.support.waiting import until
from tests.system.connect_proxy.echo import answers, echoing
from tests.system.upgrade.releases import checkout, program


def register(agent: Agent, name: str, port: int, namespace: str = "", **upstream: Any) -> None:
    sidecar = {"Port": free_ports(1)[0], "Proxy": {"Upstreams": [upstream] if upstream else []}}
    service = {"Name": name, "Port": port, "Connect": {"SidecarService": sidecar}}
    agent.json("PUT", "/v1/agent/service/register" + (f"?ns={namespace}" if namespace else ""), service)


def run(agent: Agent, line: str, code: int = 0) -> str:
    done = agent.cli(*line.split())
    assert done.returncode == code, done
    return done.stdout + done.stderr


def test_staging_is_refused_where_production_is_allowed(tmp_path: Path) -> None:
    behind, prod, staging = free_ports(3)
    with dev_agent(tmp_path) as agent, echoing(behind), contextlib.ExitStack() as proxies:
        assert "is not a service" in run(agent, "intention delete staging/web db", 1)
        for namespace in ("shared", "prod", "staging"):
            agent.json("PUT", "/v1/namespace", {"Name": namespace})
        register(agent, "db", behind, "shared")
        for namespace, port in (("prod", prod), ("staging", staging)):
            register(
                agent, "web", 1, namespace, DestinationName="db", DestinationNamespace="shared", LocalBindPort=port
            )
        for namespace, name in (("shared", "db"), ("prod", "web"), ("staging", "web")):
            proxies.enter_context(agent.running("connect", "proxy", f"-sidecar-for={name}", f"-namespace={namespace}"))
        until(lambda: answers(prod) and answers(staging))

        run(agent, "intention create -namespace=shared prod/web db")
        assert run(agent, "intention create -deny default/* shared/db") == "Created: * => shared/db (deny)\n"
        assert "does not cover staging/web" in run(agent, "explain staging/web shared/db")
        run(agent, "intention create -deny */* shared/db")
        until(lambda: not answers(staging))
        assert answers(prod)
        assert run(agent, "intention match shared/db").splitlines() == [
            "prod/web => shared/db (allow)",
            "* => shared/db (deny)",
            "*/* => shared/db (deny)",
        ]
        assert "The intention */* → shared/db denies" in run(agent, "explain -namespace=staging web shared/db", 1)
        assert agent.json("GET", "/v1/internal/ui/explain?source=prod/web&destination=db&ns=shared")["Works"] == "yes"

        for namespace, is_allowed in (("prod", True), ("staging", False)):
            uri = agent.json("GET", f"/v1/agent/connect/ca/leaf/web?ns={namespace}")["ServiceURI"]
            body = {"Target": "db", "Namespace": "shared", "ClientCertURI": uri}
            assert agent.json("POST", "/v1/agent/connect/authorize", body)["Authorized"] == is_allowed
        assert agent.request("GET", "/v1/agent/connect/ca/leaf/web?ns=unknown")[0] == 404
        assert agent.request("GET", "/v1/connect/intentions/check?source=other/prod/web&destination=db")[0] == 400


def test_a_proxy_of_an_earlier_release_never_runs_together_with_namespaces(tmp_path: Path) -> None:
    (behind,), tree = free_ports(1), checkout("4dfbfb2")
    path = "/v1/agent/connect/proxy-state/db-sidecar-proxy"
    with dev_agent(tmp_path) as agent:
        register(agent, "db", behind)
        agent.json("PUT", "/v1/connect/intentions/exact?source=web&destination=db", {"Action": "allow"})
        command = [*program(tree), "connect", "proxy", "-sidecar-for=db"]
        environment = {**os.environ, "CONSUL_HTTP_ADDR": f"127.0.0.1:{agent.ports['http']}"}
        with subprocess.Popen(command, env=environment, stderr=subprocess.DEVNULL) as older:
            try:
                agent.until(lambda: agent.json("GET", "/v1/agent/connect/proxy-status/db-sidecar-proxy")["Running"])
                status, refusal = agent.request("PUT", "/v1/namespace", {"Name": "staging"})
                assert status == 400 and b"db-sidecar-proxy" in refusal
            finally:
                older.kill()
        with agent.running("connect", "proxy", "-sidecar-for=db"):
            agent.until(lambda: agent.request("PUT", "/v1/namespace", {"Name": "staging"})[0] == 200)

        agent.until(lambda: agent.request("GET", path)[0] == 400)
        started = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60, check=False)
        assert started.returncode == 1 and "does not check those of its callers" in started.stdout + started.stderr
        # One that was cut off from its agent meanwhile goes on asking with the hash of its last snapshot.
        document = json.loads(agent.request("GET", f"{path}?hash=last")[1])
        authorization = document["listeners"][0]["chains"][0]["proxy"]["authorization"]
        assert not authorization.get("rules") and authorization["default_allow"] is False
        assert (document["rules"], document["default_allow"]) == ([], False)
