"""Pods in a `World`, registered as the controller does."""

import msgspec

from kubernetes_controller.annotation_names import PREFIX
from kubernetes_controller.client.objects import Metadata, Pod, Service
from kubernetes_controller.pods.annotations import parse_annotations
from kubernetes_controller.pods.injection import Injection, admit
from kubernetes_controller.services.memberships import SelectingService, assign_roles, choose_memberships
from kubernetes_controller.services.registrations import pod_registrations
from mesh.snapshot.draft import PodServices
from model.scoped_ids import ScopedID


async def add_pod(
    world, name, address, services, annotations=(), opaque="", replaces=("istio",), handover=(), **container
):
    """Register a Pod that some Services select, each with its ports."""
    notes = {f"{PREFIX}connect-inject": "true", f"{PREFIX}transparent-proxy": "true", **dict(annotations)}
    raw = {
        "metadata": {"name": name, "namespace": "default", "uid": name, "annotations": notes},
        "spec": {"nodeName": "n1", "serviceAccountName": name, "containers": [{"name": "app", **container}]},
        "status": {"podIP": address},
    }
    pod = msgspec.convert(admit(raw, Injection(image="", servers="", replaces=replaces), Metadata())[0], Pod)
    documents = ({"metadata": {"name": key}, "spec": {"ports": ports}} for key, ports in services.items())
    selections = [SelectingService(msgspec.convert(item, Service), True) for item in documents]
    settings, proxies = parse_annotations(pod), []
    memberships = choose_memberships(pod, settings, selections, lambda _: True, lambda _: False, opaque=opaque)
    for membership in assign_roles(pod, memberships):
        membership = membership._replace(handover=tuple(("", name) for name in handover))
        for body in pod_registrations(pod, settings, membership).values():
            registered = await world.register("n1", "10.0.0.1", **body["Service"])
        proxies.append(registered)
    return PodServices(ScopedID(proxies[0].id, ""), proxies[0], tuple(proxies[1:]))
