"""Merges the drafts of a Pod's further services into that of its main service."""

import msgspec

from mesh import naming
from mesh.snapshot.draft import Draft
from mesh.snapshot.extensions import add_extensions


def merge_further_services(draft: Draft, trust_domain: str) -> None:
    """Add their extensions and problems. The main service's extensions apply to all calls, theirs only to their own."""
    common = {(extension.name, extension.arguments) for extension in draft.extensions if not extension.upstream}
    for further in draft.further:
        add_extensions(further, trust_domain, draft)
        for extension in further.extensions:
            if not extension.upstream and (extension.name, extension.arguments) not in common:
                draft.extensions.append(msgspec.structs.replace(extension, parts=_list_parts(further)))
        draft.missing |= further.missing
        for problem in further.problems:
            draft.add_problem(problem)


def _list_parts(draft: Draft) -> tuple[str, ...]:
    """Return the names that the inbound clusters and route tables of a service can have."""
    ports = ("", *(port.name.lower() for port in draft.service.proxy.local_service_ports or ()))
    tables = [naming.public_routes(port + draft.inbound_suffix) for port in ports]
    clusters = list(map(draft.local_cluster_name, ports))
    return (*clusters, *map(naming.detection, clusters), *tables, *map(naming.plain_routes, tables))
