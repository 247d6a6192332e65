"""DNS answers for unusual names, addresses and sizes."""

import signal
import socketserver
import threading

import pytest
from dnslib import EDNS0, QTYPE, RCODE, RR, DNSRecord

from tests.system.drop_in.lab import acl_settings, establish_peering


def start_recursor(lab, rcode=RCODE.NOERROR):
    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            reply = DNSRecord.parse(self.request[0]).reply()
            reply.header.rcode = rcode
            if reply.q.qname == "dangling.test":
                reply.add_answer(*RR.fromZone("dangling.test. 1 CNAME gone.test."))
            elif not rcode:
                reply.add_answer(*RR.fromZone(f"{reply.q.qname} 1 A 198.51.100.1"))
            self.request[1].sendto(reply.pack(), self.client_address)

    server = lab.enter_context(socketserver.UDPServer(("127.0.0.1", 0), Handler))
    threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
    lab.callback(server.shutdown)
    return f"127.0.0.1:{server.server_address[1]}"


@pytest.fixture(scope="module")
def agent(shared_lab):
    recursors = [start_recursor(shared_lab, rcode) for rcode in (RCODE.NOTIMP, RCODE.FORMERR, RCODE.NOERROR)]
    return shared_lab.start_server(recursors=recursors, alt_domain="other", translate_wan_addrs=True)


def ask(agent, name, kind="A"):
    """Return the response to a repeated query, which caches must not change."""
    question = DNSRecord.question(name, kind)
    first, second = (DNSRecord.parse(question.send("127.0.0.1", agent.ports["dns"], timeout=30)) for _ in range(2))
    assert first.header == second.header
    return second


def answers(agent, name, kind="A"):
    return sorted(str(record.rdata) for record in ask(agent, name, kind).rr)


def register(agent, node, service, address="", **fields):
    instance = {"Service": service, "Address": address, "Port": 80}
    agent.put("catalog/register", {"Node": node, "Address": "192.0.2.1", "Service": instance, **fields})


def test_any_failure_of_a_recursor_leads_to_the_next(agent):
    assert answers(agent, "example.test") == ["198.51.100.1"]


def test_a_template_gets_its_name_in_lower_case(agent):
    register(agent, "plain", "web")
    template = {"Type": "name_prefix_match", "Regexp": "^geo-(.*)$"}
    agent.call("POST", "query", {"Name": "geo-", "Template": template, "Service": {"Service": "${match(1)}"}})
    assert answers(agent, "gEo-web.query.consul") == ["192.0.2.1"]


def test_an_address_of_the_other_family_does_not_hide_host_names(agent):
    register(agent, "six", "mixed", "2001:db8::1")
    register(agent, "named", "mixed", "db.example.test")
    assert "db.example.test." in answers(agent, "mixed.service.consul")


def test_a_service_whose_address_is_its_own_name_has_that_of_its_node(agent):
    register(agent, "loop", "vault", "vault.service.consul")
    register(agent, "direct", "vault", "192.0.2.9")
    assert answers(agent, "vault.service.consul") == ["192.0.2.1", "192.0.2.9"]
    assert "1 1 80 loop.node.dc1.consul." in answers(agent, "vault.service.consul", "SRV")


def test_node_meta_never_displaces_answers(agent):
    meta = {f"key{number}": "x" * 100 for number in range(6)}
    for number in range(4):
        register(agent, f"big{number}", "many", NodeMeta=meta)
    register(agent, "big0", "single", NodeMeta=meta)
    assert answers(agent, "big0.node.consul") == ["192.0.2.1"]
    assert len(answers(agent, "single.service.consul", "SRV")) == 1
    assert len(answers(agent, "many.service.consul", "SRV")) == 3


def test_a_complete_answer_only_has_to_fit_when_compressed(agent):
    service = "s" * 60
    for number in range(3):
        register(agent, f"{'n' * 30}{number}", service)
    assert len(answers(agent, f"{service}.service.consul", "SRV")) == 3


def test_a_backtick_in_a_value_is_doubled(agent):
    register(agent, "quoted", "quoted", NodeMeta={"key": "a`b"})
    assert answers(agent, "quoted.node.consul", "TXT") == ['"key=a``b"']


def test_a_reverse_lookup_names_a_service_once(agent):
    for node in ("first", "second"):
        register(agent, node, "shared", "192.0.2.77")
    assert answers(agent, "77.2.0.192.in-addr.arpa", "PTR") == ["shared.service.dc1.consul."]


def test_the_alternative_domain_has_its_own_soa(agent):
    assert str(ask(agent, "web.service.other", "SOA").rr[0].rname) == "other."


@pytest.mark.parametrize(("name", "kind"), [("_mesh._tcp.dc1.dc.consul", "SRV"), ("mesh.virtual.dc1.dc.consul", "A")])
def test_a_datacenter_may_have_its_label(agent, name, kind):
    agent.put("agent/service/register", {"Name": "mesh", "Port": 80, "Connect": {"Native": True}})
    assert answers(agent, name, kind)


def test_the_targets_of_a_peers_service_resolve(shared_lab, agent):
    peer = shared_lab.start_server(datacenter="far")
    register(peer, "host", "db")
    register(peer, "container", "db", "192.0.2.2")
    establish_peering(agent, peer)
    peer.write_entry("exported-services", "default", Services=[{"Name": "db", "Consumers": [{"Peer": "dc1"}]}])
    agent.until(lambda: len(agent.get("health/service/db?peer=far")) == 2)
    for name in ("db.service.far.peer.consul", "_db._tcp.far.peer.consul"):
        assert answers(agent, name, "SRV") == ["1 1 80 c0000202.addr.consul.", "1 1 80 host.node.far.peer.consul."]
    assert answers(agent, "host.node.far.peer.consul") == ["192.0.2.1"]


@pytest.fixture(scope="module")
def remote(shared_lab, agent):
    server = shared_lab.start_server(datacenter="dc2", retry_join_wan=[agent.address("serf_wan")])
    agent.until(lambda: agent.get("catalog/nodes?dc=dc2"))
    return server


@pytest.mark.parametrize("tag", ["wan", "wan_ipv4"])
def test_wan_addresses_are_translated(agent, remote, tag):
    service = {"Service": "far", "Port": 80, "TaggedAddresses": {"wan": {"Port": 8080}}}
    register(remote, "far", "far", TaggedAddresses={tag: "203.0.113.1"}, Service=service)
    assert answers(agent, "far.service.dc2.consul", "SRV") == ["1 1 8080 cb007101.addr.dc2.consul."]
    assert agent.get("catalog/service/far?dc=dc2")[0]["Address"] == "203.0.113.1"
    listed = agent.get("catalog/node-services/far?dc=dc2")
    assert (listed["Node"]["Address"], listed["Services"][0]["Port"]) == ("203.0.113.1", 8080)


def test_the_soa_and_reverse_lookups_outside_need_no_server(lab):
    client = lab.launch(recursors=[start_recursor(lab)], performance={"rpc_hold_timeout": "10ms"})
    client.until(lambda: client.get("agent/self"))
    assert ask(client, "consul", "SOA").rr[0].rtype == QTYPE.SOA
    assert answers(client, "1.100.51.198.in-addr.arpa", "PTR")


def test_rules_for_a_mesh_service_apply_to_any_case_of_its_name(lab):
    agent = lab.start_server(acl=acl_settings())
    token = agent.create_token('service "web" { policy = "read" } node_prefix "" { policy = "read" }')
    agent.put("agent/token/default", {"Token": token})
    service = {"Name": "web", "Port": 80, "Connect": {"Native": True}}
    agent.put("agent/service/register", service)
    assert answers(agent, "wEb.connect.consul") == ["127.0.0.1"]
    assert answers(agent, "wEb.virtual.consul") == answers(agent, "web.virtual.consul") != []
    agent.reload(dns_config={"use_cache": True})
    assert ask(agent, "hidden.ingress.consul").header.rcode == RCODE.SERVFAIL


def test_a_name_with_names_below_it_exists(lictor_only, agent, remote):
    for name in ("", "service.", "dc1.", "dc2.", "node.dc2.", "_tcp.service.", "_tcp.", "dc1.dc.", "peer.", "a.peer."):
        response = ask(agent, f"{name}consul")
        assert (response.header.rcode, response.rr, len(response.auth)) == (RCODE.NOERROR, [], 1), name
    for name in ("dc3", "service.dc3", "example.com", "missing.service", "web.dc1"):
        assert ask(agent, f"{name}.consul").header.rcode == RCODE.NXDOMAIN, name


def test_the_cache_covers_nodes_and_knows_missing_datacenters(lab):
    server = lab.start_server()
    client = lab.start_client(server, dns_config={"use_cache": True, "allow_stale": False})
    register(server, "cached", "any")
    assert answers(client, "cached.node.consul") == ["192.0.2.1"]
    assert {ask(client, f"any.{kind}.dc9.consul").header.rcode for kind in ("node", "query")} == {RCODE.NXDOMAIN}
    server.stop(signal.SIGKILL)
    assert answers(client, "cached.node.consul") == ["192.0.2.1"]


def test_a_tag_may_look_like_a_port(agent):
    service = {"Service": "tagged", "Tags": ["_x._tcp"]}
    agent.put("catalog/register", {"Node": "tagged", "Address": "192.0.2.1", "Service": service})
    assert answers(agent, "_x._tcp.tagged.service.consul") == ["192.0.2.1"]


@pytest.mark.parametrize(
    ("name", "kind"),
    [
        ("_odd", "SRV"),
        ("v1._odd.dc1", "SRV"),
        ("_any._odd.connect", "A"),
        ("_a._b.node", "A"),
        ("c0000201.addr.far.peer", "A"),
        ("c0000201.addr.a.b.c", "A"),
    ],
)
def test_unusual_names_resolve(agent, name, kind):
    service = {"Service": "_odd", "Port": 80, "Tags": ["v1"], "Connect": {"Native": True}}
    register(agent, "_a._b", "_odd", Service=service)
    assert answers(agent, f"{name}.consul", kind)


def test_a_node_is_looked_up_only_for_types_that_it_can_have(agent):
    assert ask(agent, "missing.node.consul").header.rcode == RCODE.NXDOMAIN
    assert ask(agent, "missing.node.consul", "MX").header.rcode == RCODE.NOERROR


def test_instances_may_differ_only_in_their_tagged_addresses(agent):
    for address in ("192.0.2.11", "192.0.2.12"):
        service = {"ID": address, "Service": "twin", "TaggedAddresses": {"lan_ipv4": {"Address": address}}}
        register(agent, "twins", "twin", Service=service)
    assert len(answers(agent, "twin.service.consul", "SRV")) == 2


def test_an_unknown_status_has_the_lowest_weight(agent):
    service = {"Service": "unsure", "Port": 80, "Weights": {"Passing": 5, "Warning": 2}}
    register(agent, "unsure", "unsure", Service=service, Check={"Name": "odd", "Status": "unknown"})
    assert answers(agent, "unsure.service.consul", "SRV") == ["1 1 80 unsure.node.dc1.consul."]


@pytest.fixture
def one_recursor(agent):
    """For a host name, Consul does not go on after a recursor that responds with an error."""
    recursors = agent.settings["recursors"]
    agent.reload(recursors=recursors[-1:])
    yield
    agent.reload(recursors=recursors)


def test_the_longest_chain_of_aliases_may_end_outside(agent, one_recursor):
    for number in range(3):
        register(agent, "chain", f"link{number}", f"link{number + 1}.service.consul")
    register(agent, "chain", "link3", "example.test")
    assert "198.51.100.1" in [str(record.rdata) for record in ask(agent, "link0.service.consul", "SRV").ar]


def test_aliases_without_an_address_are_passed_on(agent, one_recursor):
    register(agent, "dangling", "dangling", "dangling.test")
    assert answers(agent, "dangling.service.consul") == ["dangling.test.", "gone.test."]


def test_a_recursor_timeout_of_zero_means_the_default(agent):
    agent.reload(dns_config={"recursor_timeout": "0s"})
    assert answers(agent, "example.test") == ["198.51.100.1"]


@pytest.mark.parametrize("name", ["home.arpa", "1.100.51.198.in-addr.arpa"])
def test_names_below_arpa_fail_without_recursors(remote, name):
    question = DNSRecord.question(name, "PTR")
    question.add_ar(EDNS0(udp_len=1232))
    response = DNSRecord.parse(question.send("127.0.0.1", remote.ports["dns"], timeout=30))
    assert (response.header.rcode, [record.rtype for record in response.ar]) == (RCODE.SERVFAIL, [QTYPE.OPT])


def test_a_custom_tag_is_no_wan_address(agent, remote):
    register(remote, "custom", "custom", TaggedAddresses={"wan_backup": "203.0.113.1", "lan_ipv6": "2001:db8::1"})
    assert answers(agent, "custom.node.dc2.consul", "AAAA") == ["2001:db8::1"]


def test_a_target_is_in_the_datacenter_that_has_its_node(agent):
    register(agent, "moved", "moved")
    node = {"Node": "moved", "Address": "192.0.2.4", "Datacenter": "former"}
    agent.put("txn", [{"Node": {"Verb": "set", "Node": node}}])
    agent.call("POST", "query", {"Name": "moved", "Service": {"Service": "moved"}})
    for kind in ("service", "query"):
        assert answers(agent, f"moved.{kind}.consul", "SRV") == ["1 1 80 moved.node.dc1.consul."]


def test_a_host_that_is_named_like_the_domain_is_looked_up_by_recursors(lab):
    agent = lab.start_server(recursors=[start_recursor(lab)])
    register(agent, "container", "console", "consul")
    assert answers(agent, "console.service.consul") == ["198.51.100.1", "consul."]


def test_an_srv_record_is_kept_when_the_addresses_of_its_target_do_not_fit(agent):
    register(agent, "pool-host", "pool-alias", "pool.service.consul")
    instances = [{"ID": f"pool{number}", "Service": "pool", "Address": f"203.0.113.{number}"} for number in range(50)]
    agent.put("txn", [{"Service": {"Verb": "set", "Node": "pool-host", "Service": one}} for one in instances])
    question = DNSRecord.question("pool-alias.service.consul", "SRV")
    question.add_ar(EDNS0(udp_len=600))
    response = DNSRecord.parse(question.send("127.0.0.1", agent.ports["dns"], timeout=30))
    assert [str(record.rdata.target) for record in response.rr] == ["pool.service.consul."]
    assert QTYPE.A in {record.rtype for record in response.ar}
