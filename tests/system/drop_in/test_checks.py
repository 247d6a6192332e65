"""The counts, defaults and outputs of health checks."""

import signal
import socket
import time
import uuid

import pytest

from mesh.identity.agent_ca import CertificateSpec
from tests.support.certificates import Authority
from tests.system.drop_in.lab import acl_settings
from tests.system.drop_in.web_server import serve


@pytest.fixture(scope="module")
def authority(shared_lab):
    return Authority(shared_lab.folder / "ca")


@pytest.fixture(scope="module")
def agent(shared_lab, authority):
    tls = {"defaults": authority.files("agent", CertificateSpec("server"))}
    return shared_lab.start_server(
        node_name="server.dc9.consul",
        enable_script_checks=True,
        enable_agent_tls_for_checks=True,
        tls=tls,
        acl=acl_settings(),
    )


def result_of(agent, name):
    check = agent.get("agent/checks")[name]
    return check["Status"], check["Output"]


def first_result(agent, **fields):
    name = str(uuid.uuid4())
    agent.put("agent/check/register", {"Name": name, "Interval": "1s", **fields})
    agent.until(lambda: result_of(agent, name)[1])
    result = result_of(agent, name)
    agent.put(f"agent/check/deregister/{name}")
    return result


def test_thresholds_count_the_result_that_reaches_them(agent):
    statuses, seen = iter([200, 500, 501, 502, 201, 202]), []

    def respond(request):
        seen.append(result_of(agent, "counted"))  # It is the outcome of the previous request.
        return next(statuses, 200)

    thresholds = {"FailuresBeforeWarning": 2, "FailuresBeforeCritical": 3, "SuccessBeforePassing": 2}
    with serve(respond) as web:
        check = {"Name": "counted", "HTTP": f"http://{web.address}", "Interval": "1s", **thresholds}
        agent.put("agent/check/register", check)
        agent.until(lambda: len(seen) > 6)
    assert [f"{status} {output.split()[3]}" for status, output in seen[1:7]] == [
        *("passing 200", "passing 200", "warning 501"),
        *("critical 502", "critical 502", "passing 202"),
    ]


def test_a_probe_may_take_longer_than_its_interval(agent):
    with serve(lambda request: time.sleep(1.3) or 200) as web:
        assert first_result(agent, HTTP=f"http://{web.address}")[0] == "passing"


@pytest.mark.parametrize("second_run", ["echo 'sleep 60' >> $0; exit", "rm $0"])
def test_a_script_without_an_exit_code_is_critical_at_once(agent, tmp_path, second_run):
    script = tmp_path / "check"
    script.write_text(f"#!/bin/sh\nif mkdir $0.ran; then {second_run}; fi\n")
    script.chmod(0o700)
    check = {"Name": tmp_path.name, "Args": [str(script)], "Interval": "1s", "Timeout": "1s"}
    agent.put("agent/check/register", {**check, "FailuresBeforeCritical": 1000})
    agent.until(lambda: result_of(agent, tmp_path.name)[1])
    assert result_of(agent, tmp_path.name)[0] == "critical"


def test_a_udp_check_sends_an_empty_datagram(agent):
    with socket.socket(type=socket.SOCK_DGRAM) as service:
        service.bind(("127.0.0.1", 0))
        service.settimeout(30)
        check = {"Name": "udp", "UDP": f"127.0.0.1:{service.getsockname()[1]}", "Interval": "1s"}
        agent.put("agent/check/register", check)
        assert service.recv(100) == b""


def test_an_address_without_a_host_means_this_host(agent):
    with serve() as web:
        assert first_result(agent, TCP=f":{web.server_port}")[0] == "passing"
        assert first_result(agent, HTTP=f"http://:{web.server_port}/", Header={"User-Agent": [""]})[0] == "passing"
    assert web.requests[0].headers.get_all("User-Agent") == ["Consul Health Check"]


def test_with_the_agents_tls_a_certificate_may_have_the_name_of_the_node(agent, authority):
    context = authority.context(authority.files("web", CertificateSpec("server", "dc9")), server_side=True)
    with serve(tls=context) as web:
        address = f"0.0.0.0:{web.server_port}"  # It leads to loopback, and is not in the certificate.
        assert first_result(agent, HTTP=f"https://{address}")[0] == "passing"
        assert first_result(agent, TCP=address, TCPUseTLS=True) == ("passing", f"TCP+TLS connect {address}: Success")
        assert first_result(agent, HTTP=f"https://{address}", TLSServerName="other")[0] == "critical"


def test_the_output_of_an_expiry_does_not_grow(agent):
    service = {"Name": "silent", "Check": {"TTL": "50ms"}}
    for _ in range(3):
        agent.put("agent/service/register", service)
        time.sleep(0.2)
    assert result_of(agent, "service:silent") == ("critical", "TTL expired")


@pytest.mark.parametrize("may_read", [True, False])
def test_an_alias_reads_another_node_with_its_own_token(agent, may_read):
    checks = [{"Name": "up", "Status": "passing"}, {"Name": "db", "ServiceID": "db", "Output": "a secret"}]
    row = {"Node": "remote", "Address": "192.0.2.1", "Service": {"Service": "db"}, "Checks": checks}
    agent.put("catalog/register", row)
    rules = 'service_prefix "alias" { policy = "write" } node "remote" { policy = "read" }'
    token = agent.create_token(rules + (' service "db" { policy = "read" }' if may_read else ""))
    service = {"Name": f"alias-{may_read}", "Check": {"AliasNode": "remote", "AliasService": "db"}}
    agent.put("agent/service/register", service, token)
    output = agent.until(lambda: result_of(agent, f"service:alias-{may_read}")[1])
    assert ("a secret" in output) == may_read


def test_an_alias_in_a_file_may_also_use_the_agents_token(lictor_only, agent):
    agent.put("catalog/register", {"Node": "hidden", "Address": "192.0.2.2"})
    agent.reload(checks=[{"name": "of-file", "alias_node": "hidden"}])
    agent.until(lambda: result_of(agent, "of-file")[0] == "passing")


def test_an_alias_counts_a_remote_check_with_its_own_id(agent):
    check = {"CheckID": "service:twin", "Name": "far", "ServiceID": "twin", "Status": "warning"}
    agent.put(
        "catalog/register", {"Node": "twin", "Address": "192.0.2.1", "Service": {"Service": "twin"}, "Check": check}
    )
    agent.put("agent/service/register", {"Name": "twin", "Check": {"AliasNode": "twin", "AliasService": "twin"}})
    agent.until(lambda: agent.get("agent/checks")["service:twin"]["Status"] == "warning", 20)


def test_stored_checks_follow_a_renamed_node(lab):
    server = lab.start_server()
    client = lab.start_client(server)
    client.put("agent/service/register", {"Name": "web", "Check": {"TTL": "1h"}})
    client.put("agent/maintenance?enable=true")
    client.stop(signal.SIGINT)
    client.restart(node_name="renamed")
    expected = {"service:web", "_node_maintenance"}
    server.until(lambda: expected <= {check["CheckID"] for check in server.get("health/node/renamed")}, 30)


def test_an_update_may_have_output_that_is_not_utf8(agent):
    agent.put("agent/check/register", {"Name": "latin", "TTL": "1h"})
    agent.put("agent/check/update/latin", b'{"Status": "passing", "Output": "caf\xe9"}')
    assert agent.get("agent/checks")["latin"]["Output"] == "caf\ufffd"


def test_the_unspecified_ipv6_address_also_means_ipv4(agent):
    with serve() as web:
        assert first_result(agent, TCP=f"[::]:{web.server_port}")[0] == "passing"


def test_a_url_may_have_a_password_and_no_host(agent):
    with serve() as web:
        assert first_result(agent, HTTP=f"http://user:secret@:{web.server_port}")[0] == "passing"


def test_an_alias_finds_the_service_of_its_own_server(agent):
    check = {"Name": "own-server", "AliasNode": agent.settings["node_name"], "AliasService": "consul"}
    agent.put("agent/check/register", check)
    agent.until(lambda: result_of(agent, "own-server")[1])
    assert "could not be found" not in result_of(agent, "own-server")[1]


def test_an_alias_escapes_the_name_of_a_failing_check(agent):
    agent.put("catalog/register", {"Node": "quoted", "Address": "127.0.0.1", "Check": {"Name": 'disk "C:\\"'}})
    agent.put("agent/service/register", {"Name": "quoted", "Check": {"AliasNode": "quoted"}})
    assert agent.until(lambda: result_of(agent, "service:quoted")[1]) == r'Aliased check "disk \"C:\\\"" failing: '


def test_an_alias_follows_a_node_by_its_id(lictor_only, agent):
    node = {"Node": "by-id", "ID": str(uuid.uuid4()), "Address": "127.0.0.1"}
    agent.put("catalog/register", {**node, "Check": {"Name": "disk", "Status": "warning"}})
    agent.put("agent/check/register", {"Name": "by-id", "AliasNode": node["ID"]})
    agent.until(lambda: result_of(agent, "by-id")[0] == "warning")
    agent.put("catalog/register", {**node, "Check": {"Name": "disk", "Status": "passing"}})
    agent.until(lambda: result_of(agent, "by-id")[0] == "passing")


def test_an_expired_check_repeats_an_output_about_another_expiry(agent):
    agent.put("agent/check/register", {"Name": "ping", "TTL": "100ms"})
    agent.put("agent/check/update/ping", {"Status": "warning", "Output": "TTL expired in transit"})
    agent.until(lambda: result_of(agent, "ping")[0] == "critical")
    assert result_of(agent, "ping")[1].endswith("follows): TTL expired in transit")
