"""The forms, defaults and tokens of service definitions."""

import select
import signal
import socket
from contextlib import ExitStack

import pytest

from tests.support.process import free_ports
from tests.system.drop_in.lab import acl_settings


@pytest.fixture(scope="module")
def agent(shared_lab):
    return shared_lab.start_server(acl=acl_settings())


def token_for(agent, *services):
    return agent.create_token(" ".join(f'service "{name}" {{ policy = "write" }}' for name in services))


def test_a_service_token_is_enough_without_an_agent_token(shared_lab, agent):
    service = {"name": "alone", "token": token_for(agent, "alone"), "check": {"ttl": "1h"}}
    acl = {"enabled": True, "default_policy": "deny"}
    client = shared_lab.start_client(agent, acl=acl, node_meta={"rack": "1"})
    client.restart(services=[service])
    agent.until(lambda: agent.get("health/checks/alone"), 30)


@pytest.mark.parametrize("source", ["file", "api"])
def test_a_sidecar_is_registered_with_its_own_token(agent, source):
    token, sidecar = token_for(agent, source), {"token": token_for(agent, source, f"{source}-sidecar-proxy")}
    service = {"name": source, "port": 80, "connect": {"sidecar_service": sidecar}}
    if source == "file":
        agent.reload(services=[{**service, "token": token}])
    else:
        agent.put("agent/service/register", service, token)
    agent.until(lambda: agent.get(f"health/checks/{source}-sidecar-proxy"), 20)


def test_the_token_of_a_sidecar_must_allow_it(agent):
    service = {"Name": "weak", "Connect": {"SidecarService": {"Token": token_for(agent, "weak")}}}
    assert agent.send("PUT", "agent/service/register", service).status == 403
    assert "weak" not in agent.get("agent/services")


def test_a_useless_token_in_the_body_does_not_replace_that_of_the_request(agent):
    agent.put("agent/service/register", {"Name": "body", "Token": "unknown"})
    check = {"Name": "body", "ServiceID": "body", "TTL": "1h", "Token": token_for(agent, "other")}
    agent.put("agent/check/register", check)
    assert agent.get("health/checks/body")


@pytest.mark.parametrize("own", [{"Port": 80}, {"SocketPath": "/run/own.sock"}])
@pytest.mark.parametrize(
    "target",
    [{"LocalServiceSocketPath": "/run/app.sock"}, {"LocalServiceAddress": "127.0.0.2", "LocalServicePort": 81}],
)
def test_a_sidecar_may_reach_its_service_elsewhere(agent, own, target):
    agent.put("agent/service/register", {"Name": "app", **own, "Connect": {"SidecarService": {"Proxy": target}}})
    proxy = agent.get("agent/service/app-sidecar-proxy")["Proxy"]
    assert {key: value for key, value in proxy.items() if key.startswith("LocalService")} == target


def test_a_sidecar_mirrors_the_service_that_defines_it(agent):
    sidecar = {"Proxy": {"DestinationServiceID": "elsewhere"}}
    agent.put("agent/service/register", {"Name": "parent", "Port": 80, "Connect": {"SidecarService": sidecar}})
    assert agent.get("agent/checks")["service:parent-sidecar-proxy:2"]["Name"] == "Connect Sidecar Aliasing parent"


def test_a_check_inside_a_service_may_name_a_service(agent):
    agent.reload(services=[{"name": "one", "check": {"ttl": "1h", "service_id": "other"}}])
    checks = [{"TTL": "1h", key: "other"} for key in ("ServiceID", "service_id")]
    agent.put("agent/service/register", {"Name": "two", "Checks": checks})
    rows = agent.get("agent/checks")
    assert [rows[name]["ServiceID"] for name in ("service:one", "service:two:2")] == ["one", "two"]


def test_the_kind_typical_in_a_file_is_an_ordinary_service(agent):
    agent.reload(services=[{"name": "plain", "kind": "typical"}])
    assert "Kind" not in agent.get("agent/service/plain")


@pytest.mark.parametrize("expose", [{"port": 1}, {"paths": [{"path": "/", "listener_port": 1, "protocol": "HTTP2"}]}])
def test_forms_of_expose_in_a_file(agent, expose):
    agent.reload(services=[{"name": "open", "port": 80, "connect": {"sidecar_service": {"proxy": {"expose": expose}}}}])
    assert "open-sidecar-proxy" in agent.get("agent/services")


def test_a_name_that_is_unfit_for_dns_gets_a_warning(agent):
    agent.put("agent/service/register", {"Name": "with.dot"})
    agent.until(lambda: any("DNS" in line and "with.dot" in line for line in agent.log.read_text().splitlines()), 10)


@pytest.mark.parametrize("step", ["reload", "restart"])
def test_a_check_from_the_api_follows_the_tags_of_its_service(agent, step):
    service = {"name": step, "token": token_for(agent, step)}
    agent.reload(services=[service | {"tags": ["old"]}])
    agent.put("agent/check/register", {"Name": step, "ServiceID": step, "TTL": "1h"})
    agent.until(lambda: agent.get(f"health/checks/{step}"))
    getattr(agent, step)(services=[service | {"tags": ["new"]}])
    assert agent.get("agent/checks")[step]["ServiceTags"] == ["new"]
    agent.until(lambda: agent.get(f"health/checks/{step}")[0]["ServiceTags"] == ["new"], 20)


def test_a_tagged_address_of_the_wrong_family_is_accepted_as_in_earlier_releases(lictor_only, agent):
    agent.put("agent/service/register", {"Name": "mistagged", "TaggedAddresses": {"lan_ipv4": {"Address": "::1"}}})
    agent.until(lambda: "wrong IP family: service=mistagged tag=lan_ipv4" in agent.log.read_text())


def test_tagged_addresses_have_their_family(agent):
    agent.put("agent/service/register", {"Name": "family", "Address": "::ffff:192.0.2.1"})
    assert sorted(agent.get("agent/service/family")["TaggedAddresses"]) == ["lan_ipv4", "wan_ipv4"]


def test_central_defaults_survive_a_restart_without_servers(lab):
    server, config = lab.start_server(), {"envoy_prometheus_bind_addr": "127.0.0.1:9102"}
    server.write_entry("proxy-defaults", "global", Config=config)
    client = lab.start_client(server)
    client.put("agent/service/register", {"Name": "web", "Port": 80, "Connect": {"SidecarService": {}}})
    client.until(lambda: client.get("agent/service/web-sidecar-proxy")["Proxy"].get("Config"))
    for agent in (server, client):
        agent.stop(signal.SIGKILL)
    client.start()
    assert client.until(lambda: client.get("agent/service/web-sidecar-proxy"))["Proxy"]["Config"] == config


def test_a_stopping_proxy_deregisters_while_connections_are_open(lictor_only, agent):
    public, upstream = free_ports(2)
    agent.write_entry("service-intentions", "own", Sources=[{"Name": "own", "Action": "allow"}])
    with socket.create_server(("127.0.0.1", 0)) as service:
        service.settimeout(60)
        addresses = (f"-listen=127.0.0.1:{public}", f"-service-addr=127.0.0.1:{service.getsockname()[1]}")
        flags = ("-service=own", "-register", "-drain=600", f"-upstream=own:{upstream}", *addresses)
        with agent.running("connect", "proxy", *flags) as proxy, ExitStack() as connections:

            def reach_service():
                connections.enter_context(socket.create_connection(("127.0.0.1", upstream)))
                return select.select([service], [], [], 1)[0]

            agent.until(reach_service)
            proxy.terminate()
            agent.until(lambda: not agent.get("health/connect/own"))
            assert proxy.poll() is None
            proxy.kill()
