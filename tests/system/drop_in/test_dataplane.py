"""The bootstrap settings that a dataplane asks for."""

import grpc

BOOTSTRAP = "/hashicorp.consul.dataplane.DataplaneService/GetEnvoyBootstrapParams"


def test_the_id_of_a_proxy_ignores_case(lab):
    server = lab.start_server()
    proxy = {"Service": "px", "Kind": "connect-proxy", "Port": 1, "Proxy": {"DestinationServiceName": "web"}}
    server.put("catalog/register", {"Node": "nn", "Address": "127.0.0.1", "Service": proxy})
    node_name, service_id, service = b"\x12\x02nn", b"\x1a\x02PX", b"\x12\x03web"
    with grpc.insecure_channel(server.address("grpc")) as channel:
        assert service in channel.unary_unary(BOOTSTRAP)(node_name + service_id, timeout=30)
