"""What the rest of the mesh knows of gRPC programs without a proxy; `mesh.proxyless` is loaded only for those."""

from model.structs.catalog import NodeService

GRPC_NATIVE = "grpc-native"
"""The metadata key, with the value "true", of their instances."""
GRPC_ALPN = ("h2",)
"""Their servers refuse callers that do not offer this."""
HTTP2_PROTOCOLS = ("grpc", "http2")
"""The protocols for which sidecars select `h2` in the handshake, as gRPC requires.

TCP ones must not: Consul's Go library offers only `h2`, and would then speak it to services that know only HTTP/1.
"""
DISCOVERY_METHOD = "/envoy.service.discovery.v3.AggregatedDiscoveryService/StreamAggregatedResources"
CREDENTIALS_METHOD = "/lictor.mesh.Programs/WatchCredentials"
SUBJECT_HEADER = "x-lictor-instance"
"""Names the instance in the calls of both methods."""
DENIES_ALL, CALLS_FAIL = "all calls are denied: ", "calls fail: "
"""The beginnings of the problems that close a program's server, and one of its targets."""
UNREADABLE = f"{CALLS_FAIL}the token of its command may not read "


def is_grpc_program(service: NodeService) -> bool:
    """Return whether an instance is registered as such a program. One that only calls others is not `native`."""
    return not service.kind and (service.meta or {}).get(GRPC_NATIVE) == "true"
