"""The bootstrap settings and the servers that a dataplane asks for."""

import signal

import grpc

BOOTSTRAP = "/hashicorp.consul.dataplane.DataplaneService/GetEnvoyBootstrapParams"
WATCH_SERVERS = "/hashicorp.consul.serverdiscovery.ServerDiscoveryService/WatchServers"


def test_the_id_of_a_proxy_ignores_case(lab):
    server = lab.start_server()
    proxy = {"Service": "px", "Kind": "connect-proxy", "Port": 1, "Proxy": {"DestinationServiceName": "web"}}
    server.put("catalog/register", {"Node": "nn", "Address": "127.0.0.1", "Service": proxy})
    node_name, service_id, service = b"\x12\x02nn", b"\x1a\x02PX", b"\x12\x03web"
    with grpc.insecure_channel(server.address("grpc")) as channel:
        assert service in channel.unary_unary(BOOTSTRAP)(node_name + service_id, timeout=30)


def test_a_non_voter_is_offered_only_while_it_is_healthy(lab):
    server = lab.start_server()

    def allow_silence(duration):
        settings = {"LastContactThreshold": duration, "MaxTrailingLogs": 250, "ServerStabilizationTime": "1h"}
        server.put("operator/autopilot/configuration", settings)

    allow_silence("5s")
    lab.launch(server=True, retry_join=[server.address("serf_lan")])
    with grpc.insecure_channel(server.address("grpc")) as channel:
        counts = (message.count(b"127.0.0.1") for message in channel.unary_stream(WATCH_SERVERS)(b"", timeout=50))
        assert 2 in counts
        allow_silence("1ns")
        assert 1 in counts
        allow_silence("5s")
        assert 2 in counts


def count_servers(server):
    with grpc.insecure_channel(server.address("grpc")) as channel:
        return next(channel.unary_stream(WATCH_SERVERS)(b"", timeout=50)).count(b"127.0.0.1")


def test_the_catalog_does_not_decide_which_servers_are_offered(lab):
    server = lab.start_server()
    server.until(lambda: count_servers(server))
    service = {"Service": "consul", "Meta": {"raft_version": "3"}}
    check = {"CheckID": "serfHealth", "Name": "Serf Health Status", "Status": "passing"}
    server.put("catalog/register", {"Node": "restored", "Address": "127.0.0.1", "Service": service, "Check": check})
    assert count_servers(server) == 1
    for node in ("restored", "node1"):
        server.put("catalog/deregister", {"Node": node})
    assert count_servers(server) == 1


def test_a_failed_server_is_withdrawn_without_a_leader(lab):
    timing = {"probe_interval": "300ms", "probe_timeout": "200ms", "suspicion_mult": 2}
    settings = {"gossip_lan": timing, "autopilot": {"server_stabilization_time": "1s"}}
    server = lab.start_server(**settings)
    other = lab.launch(server=True, retry_join=[server.address("serf_lan")], **settings)
    server.until(lambda: sum(row["Voter"] for row in server.get("operator/raft/configuration")["Servers"]) == 2)
    with grpc.insecure_channel(server.address("grpc")) as channel:
        counts = (message.count(b"127.0.0.1") for message in channel.unary_stream(WATCH_SERVERS)(b"", timeout=50))
        assert 2 in counts
        other.stop(signal.SIGKILL)
        assert 1 in counts
