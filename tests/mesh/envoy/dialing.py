"""The resources of an Envoy that loads services when they are first dialed."""

from mesh.envoy import first_calls
from mesh.envoy.delta.callees import Dialed
from mesh.envoy.pod_directory import service_key
from mesh.envoy.shared_calls import add_calls, describe_form
from mesh.envoy.translate import translate_snapshot
from mesh.envoy.versions import FIRST_CALLS, INTERNAL_LISTENERS, TESTED_VERSION

VERSION = f"{TESTED_VERSION}+{INTERNAL_LISTENERS}+{FIRST_CALLS}"


def key_of(service):
    return service_key(first_calls.address_callee(service))


def list_all_keys(snapshot):
    services = snapshot.calls.outline.services
    pods = (service_key(chain.pods) for service in services for chain in service.chains if chain.pods)
    return (*(key_of(service.name) for service in services), *pods)


def translate_dialed(snapshot, keys, earlier=None, version=VERSION):
    own = translate_snapshot(snapshot.own_part(), envoy_version=version)
    form = describe_form(snapshot, version, None, False, True)
    return add_calls(own, snapshot, form, Dialed(tuple(keys), tuple(keys)), earlier)
