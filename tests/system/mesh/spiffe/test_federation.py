"""Federation with go-spiffe's package for it, and foreign callers at both proxies."""

import http.client
import ipaddress
import json
import socket
from contextlib import closing

import pytest
from cryptography import x509

from mesh.naming import service_sni
from model.structs.catalog import ServiceRef
from tests.mesh.spiffe.foreign_domain import ForeignDomain, bundle_of
from tests.support.process import free_ports
from tests.support.terminal import code_blocks
from tests.support.waiting import until
from tests.system.mesh.spiffe.programs import ME, shares_mesh

pytestmark = [pytest.mark.timeout(1200), shares_mesh]
BILLING, SERVER = "spiffe://corp.example/billing", "spiffe://corp.example/spire/server"


def expect_state(host, text):
    def show():
        return " ".join(host.agent.cli("connect", "ca", "trust-domains").stdout.split())

    until(lambda: text in show(), logs=show)


def publish(host, file, certificate):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    assert host.run("go")("serve-bundle", "corp.example", file, address, certificate) == "ok"
    return f"https://{address}/"


def test_go_spiffe_reads_the_bundle(host):
    go, url = host.run("go"), f"http://127.0.0.1:{host.agent.ports['http']}/v1/connect/ca/bundle"
    roots, keys, sequence = map(int, go("fetch-bundle", host.domain, url).split())
    assert (roots, keys) == (1, 1)
    host.rotate_root()
    host.agent.json("PUT", "/v1/connect/ca/rotate-jwt-key")
    assert int(go.expect("2 2 ", "fetch-bundle", host.domain, url).split()[2]) > sequence


def test_the_last_good_bundle_reaches_programs_until_its_entry_goes(host, tmp_path):
    corp, successor, web_ca, file = ForeignDomain(), ForeignDomain(), ForeignDomain(), tmp_path / "bundle.json"
    file.write_bytes(bundle_of(*corp.keys, ForeignDomain(days=-0.5).keys[0]))
    url = publish(host, file, web_ca.issue(tmp_path, x509.IPAddress(ipaddress.ip_address("127.0.0.1"))))
    host.write("trust-domain", corp.name, URL=url)
    expect_state(host, "unknown authority")
    host.write("trust-domain", corp.name, URL=url, CACert=web_ca.root)
    expect_state(host, "corp.example 1 1 current")

    host.register("web", Identity=ME)
    go, (port,) = host.run("go"), free_ports(1)
    for program in (go, host.run("python")):
        program.expect(BILLING, "validate", corp.token(), "api")
    assert "no key of" in go("validate", corp.token(sub=host.id_of("web")), "api")
    go("serve", f"127.0.0.1:{port}")
    until(lambda: is_served(port, corp.client(tmp_path, BILLING)))
    assert not is_served(port, corp.client(tmp_path, host.id_of("web")))

    file.unlink()
    host.kill_leader()
    expect_state(host, "status 500")
    assert go("validate", corp.token(), "api") == BILLING
    assert "no current bundle for corp.example" in host.agent.cli("check").stdout
    file.write_bytes(bundle_of())
    expect_state(host, "corp.example 0 0 failing")
    file.write_bytes(bundle_of(*successor.keys))
    go.expect(BILLING, "validate", successor.token(), "api")
    assert "no key of" in go("validate", corp.token(), "api")

    host.agent.json("DELETE", "/v1/config/trust-domain/corp.example")
    go.expect("error: there is no bundle", "validate", successor.token(), "api")


def test_an_endpoint_with_a_spiffe_id_is_verified_by_its_latest_bundle(host, tmp_path):
    corp, successor, file = ForeignDomain(), ForeignDomain(), tmp_path / "bundle.json"
    file.write_bytes(bundle_of(*corp.keys, *successor.keys))
    for domain, name, state in (
        (successor, SERVER, "unknown authority"),
        (corp, BILLING, f"is for {BILLING}, not {SERVER}"),
        (corp, SERVER, "2 2 current"),
        (successor, BILLING, f"is for {BILLING}"),
        (successor, SERVER, "2 2 current"),
    ):
        url = publish(host, file, domain.issue(tmp_path, name))
        host.write("trust-domain", corp.name, URL=url, EndpointID=SERVER, Roots=[corp.root])
        expect_state(host, state)


def connect(port, context, server_name=None):
    connection = http.client.HTTPConnection("api")
    connection.auto_open = False
    connection.sock = context.wrap_socket(
        socket.create_connection(("127.0.0.1", port), 30), server_hostname=server_name
    )
    return closing(connection)


def is_answered(connection):
    try:
        connection.request("GET", "/")
        response = connection.getresponse()
        return bool(response.read()) and response.status == 200
    except (OSError, http.client.HTTPException):
        return False


def is_served(*target):
    try:
        with connect(*target) as connection:
            return is_answered(connection)
    except OSError:
        return False


@pytest.mark.parametrize(("proxy", "protocol"), [("envoy", "http"), ("envoy", "tcp"), ("proxy", "tcp")])
def test_a_sidecar_admits_only_named_foreign_callers_without_local_names(host, tmp_path, proxy, protocol):
    corp, other = ForeignDomain(), ForeignDomain("other.example")
    host.register("web", Identity=ME)
    port, web, local = host.serve("api", proxy, protocol), host.run("go"), host.id_of("web")
    billing = corp.client(tmp_path, BILLING)
    for domain in (corp, other):
        host.write("trust-domain", domain.name, Roots=[domain.root])
    web.expect("ok", "get", f"127.0.0.1:{port}", host.id_of("api"))
    assert not is_served(port, billing)

    anyone = {"Conditions": [{"Key": "source.principal", "Values": ["*", "spiffe://other.example/*"]}]}
    host.write("workload-policy", "anyone", Authorization={"Action": "allow", "Rules": [{}, anyone]})
    policy = json.loads(code_blocks("docs/spiffe.md", "json")[0])
    host.write(policy["Kind"], policy["Name"], **policy)
    until(lambda: is_served(port, billing), logs=host.mesh.logs)
    assert is_served(port, other.client(tmp_path, "spiffe://other.example/a/b"), "api.connect.consul")
    assert web("get", f"127.0.0.1:{port}", host.id_of("api")) == "ok"
    for names in (
        ["spiffe://corp.example/sales"],
        ["spiffe://corp.example/ns/default/dc/dc1/svc/web"],
        ["spiffe://other.example/a"],
        [local],
        [local, BILLING],
        [BILLING, local],
        [BILLING, f"x://a;URI={local}"],
        [BILLING, "spiffe://cluster.local/ns/default/sa/web"],
        ["spiffe://corp.example/sales", "spiffe://other.example/a"],
        [x509.DNSName("web")],
    ):
        for server_name in (None, service_sni(ServiceRef("api"), "dc1", host.domain)):
            assert not is_served(port, corp.client(tmp_path, *names), server_name), names

    with connect(port, billing) as connection:
        assert is_answered(connection)
        host.agent.json("DELETE", "/v1/config/trust-domain/corp.example")
        until(lambda: not is_answered(connection))
    assert not is_served(port, billing)


def expect_warning(host, text):
    until(lambda: text in " ".join(host.agent.cli("check").stdout.split()), what=text)


def test_too_many_foreign_roots_cost_no_other_caller_its_handshake(host, tmp_path):
    host.register("web", Identity=ME)
    port, web, corp = host.serve("api", "envoy", "tcp"), host.run("go"), ForeignDomain()
    names = [f"big{number}.example" for number in range(5)]
    for name in names:
        host.write("trust-domain", name, Roots=[ForeignDomain(name, f"OU={'x' * 57}," * 7).root for _ in range(32)])
    host.write("trust-domain", corp.name, Roots=[corp.root])
    values = [f"{name}/*" for name in (*names, corp.name, "typo.example")]
    rules = [{}, {"Conditions": [{"Key": "source.principal", "Values": values}]}]
    host.write("workload-policy", "many", Authorization={"Action": "allow", "Rules": rules})

    until(lambda: is_served(port, corp.client(tmp_path, BILLING)), logs=host.mesh.logs)
    assert web("get", f"127.0.0.1:{port}", host.id_of("api")) == "ok"

    expect_warning(host, "typo.example are refused, as it has no trust-domain entry")
    host.write("trust-domain", "typo.example", Roots=[ForeignDomain("typo.example").root])
    expect_warning(host, "big3.example are refused, as the domains in the policies have more than 100 roots")


def test_check_warns_of_mistyped_domains_and_of_expired_fixed_roots(host):
    def write(action, key, *values):
        rules = [{"Conditions": [{"Key": f"source.{key}", "Values": values}]}]
        host.write("workload-policy", action, Authorization={"Action": action, "Rules": rules})

    host.serve("api", "envoy", "tcp")
    expired = ForeignDomain(days=-0.5).root
    host.write("trust-domain", "corp.example", Roots=[expired, ForeignDomain().root])
    write("allow", "principal", "Corp.example/*")
    expect_warning(host, "Corp.example are refused")
    write("allow", "principal", "corp.example/*")
    for value in ("crop.example/a", "Corp.example/a", "crop*", "corp.example", "corp.example/a/"):
        write("deny", "principal", "corp.example/a", "corp*", "*/a", "cluster.local/ns/a/sa/b", "x.consul/*", value)
        expect_warning(host, f"denies '{value}', which matches no possible caller")
    write("deny", "trustDomain", "corp.example", "*.example", "crop.example")
    expect_warning(host, "denies 'crop.example'")

    assert "failing" not in host.agent.cli("connect", "ca", "trust-domains").stdout
    host.write("trust-domain", "corp.example", Roots=[expired])
    expect_warning(host, "no current bundle for corp.example")
    assert "all its Roots have expired" in host.agent.cli("connect", "ca", "trust-domains").stdout
