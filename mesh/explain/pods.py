"""The intentions of a Pod's other services, which also apply to a call (`mesh.snapshot.pod.intentions`)."""

from collections.abc import Sequence

from mesh.explain.facts import Call, Cluster, PodService, Unknown
from mesh.explain.findings import Findings
from mesh.intentions import WILDCARD, find_intention
from model.structs.catalog import ServiceRef


def find_deciding_service(
    service: ServiceRef, pod: Sequence[PodService], cluster: Cluster, findings: Findings
) -> ServiceRef:
    """Return the service whose intentions decide about calls to one of a Pod's services."""
    main = ServiceRef(pod[0].name, pod[0].namespace) if pod else service
    if main == service or _is_named(service, cluster) is not False or not _is_named(main, cluster):
        return service
    findings.note(
        "main-service-decides", f"No intention names {service}, so those of its Pods' main service {main} apply"
    )
    return main


def check_shared_port(
    call: Call, service: ServiceRef, port: int, pod: Sequence[PodService], cluster: Cluster, findings: Findings
) -> None:
    """Report a denial at another of the Pod's services that leads to the same port; `service` is left out."""
    for other in (ServiceRef(item.name, item.namespace) for item in pod if port in (item.ports or ())):
        if other == service or isinstance(intentions := cluster.intentions(other), Unknown):
            continue
        intention = find_intention(intentions, call.source, other, call.source_peer)
        if intention is not None and intention.destination_name != WILDCARD and intention.action == "deny":
            text = f"An intention denies {call.source} at {other}, which leads to the same port of the Pod"
            findings.fault("intention-denies", text, **call._replace(destination=other).placeholders())


def _is_named(service: ServiceRef, cluster: Cluster) -> bool | None:
    """Return whether an intention names a service as its destination; None if that is hidden."""
    intentions = cluster.intentions(service)
    return None if isinstance(intentions, Unknown) else any(item.destination_name != WILDCARD for item in intentions)
