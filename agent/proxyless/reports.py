"""The report on a gRPC program, for `explain`."""

from agent.proxies.handshakes import make_context, probe
from agent.proxyless.program import GrpcProgram
from mesh import naming
from mesh.explain.facts import ProxyReport, ProxyState
from mesh.policies.rules import port_numbers
from mesh.services.native import GRPC_ALPN
from mesh.snapshot.parts import ClientTls
from model.go.errors import format_address
from model.structs.catalog import NodeService


async def report_program(program: GrpcProgram, instance: NodeService, called: str, node: str, host: str) -> ProxyReport:
    """Report on its calls to a service, or without one on its servers; `host` is the address of a local one's node."""
    meant = [item for item in program.listeners.values() if (item.called == called if called else item.is_server)]
    state = ProxyState(
        running=True,
        complete=all(item.resources is not None for item in meant),
        problems=list(dict.fromkeys(problem for item in meant for problem in item.list_problems())),
    )
    ports, failures = sorted({item.port for item in meant if item.port is not None}), None
    if ports and host and instance.port and (own := program.credentials) is not None:
        # An unregistered port may be the default one behind an address translation.
        port = next((number for number in (instance.port, *port_numbers(instance)) if number in ports), instance.port)
        address = format_address(instance.address or host, port)
        server_name = naming.service_sni(own.service_ref, own.datacenter, own.trust_domain)
        tls = ClientTls(server_name, (own.leaf.uri,), alpn=GRPC_ALPN)
        if reason := await probe(address, await make_context(own, tls), tls, may_reject=False):
            failures = {address: reason}
    return ProxyReport(
        node=node, id=instance.id, state=state, server_ports=ports, endpoints=failures, lacks_route=not meant
    )
