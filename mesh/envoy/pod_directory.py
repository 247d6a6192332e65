"""Lets a transparent proxy find the service of a Pod's address, so that a Pod that comes or goes changes no listener.

Listener filters look the dialed address up in tables, and the listener's matcher chooses a chain by the result. The
tables are separate resources, one for each last digit, and are the same for all proxies that call the same services.
Envoy has no filter for tables, so each is a string in an expression of CEL.

A listener that holds calls (`mesh.envoy.first_calls`) has a second set of tables, for the services' own addresses.
"""

import functools
import hashlib
import ipaddress
import itertools
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from xds.type.v3 import typed_struct_pb2

from mesh.envoy.messages import ADS, Message, encode_resource, extension_config, named_config
from mesh.envoy.resource import Resource
from mesh.snapshot.parts import Endpoint

SERVICE = "lictor.pod"
"""The filter state with the `service_key` of the dialed address."""
_POD_TABLES, _SERVICE_TABLES = f"{SERVICE}.table", "lictor.service.table"
_DIALED = "lictor.dialed"
_SHARDS = (*"0123456789", "")
"""The last digits; the last one is for IPv6 addresses that end in a letter."""
_MAX_ROWS = 1500
"""In one expression, which CEL limits to 100,000 characters."""
_CONFIG = "type.googleapis.com/envoy.extensions.filters.listener.set_filter_state.v3.Config"
_CEL = {
    "name": "envoy.formatter.cel",
    "typed_config": {
        "@type": "type.googleapis.com/envoy.extensions.formatter.cel.v3.Cel",
        "cel_config": {"enable_string_conversion": True, "enable_string_concat": True},
    },
}


@functools.lru_cache(16_384)
def service_key(cluster: str) -> str:
    """Return what the tables have for the addresses of a cluster."""
    return hashlib.blake2b(cluster.encode(), digest_size=6).hexdigest()


def listener_filters(finds_pods: bool, finds_services: bool) -> Iterator[dict[str, Any]]:
    """Yield the filters that follow the one for the original destination. Those for Pods are last, and so prevail."""
    yield named_config(f"{SERVICE}.dialed", _set_state(_DIALED, ["%DOWNSTREAM_LOCAL_ADDRESS_WITHOUT_PORT%"]))
    for prefix, is_used in ((_SERVICE_TABLES, finds_services), (_POD_TABLES, finds_pods)):
        for shard in _SHARDS if is_used else ():
            yield {"name": f"{prefix}{shard}", "config_discovery": {"config_source": ADS, "type_urls": [_CONFIG]}}


@functools.lru_cache(4)
def list_tables(pods: tuple[tuple[str, tuple[Endpoint, ...]], ...]) -> Mapping[str, Resource]:
    """Return the configurations of the filters for Pods by name, given the Pods of each cluster."""
    return _translate_tables(_POD_TABLES, itertools.starmap(_list_pod_rows, pods))


def list_service_tables(services: Iterable[tuple[str, tuple[str, ...]]]) -> Mapping[str, Resource]:
    """Like `list_tables`, given names and their addresses."""
    return _translate_tables(_SERVICE_TABLES, itertools.starmap(_list_rows, services))


@functools.lru_cache(16_384)
def _list_pod_rows(cluster: str, endpoints: tuple[Endpoint, ...]) -> list[tuple[str, str]]:
    return _list_rows.__wrapped__(cluster, tuple(endpoint.address for endpoint in endpoints))


@functools.lru_cache(16_384)
def _list_rows(name: str, addresses: tuple[str, ...]) -> list[tuple[str, str]]:
    """Return the shard and the row of each address."""
    spelled = (str(ipaddress.ip_address(x)) if ":" in x else x for x in addresses)
    return [(x[-1] if x[-1].isdigit() else "", f",{x}={service_key(name)}") for x in spelled]


def _translate_tables(prefix: str, groups: Iterable[list[tuple[str, str]]]) -> Mapping[str, Resource]:
    rows: dict[str, list[str]] = {shard: [] for shard in _SHARDS}
    for shard, row in itertools.chain.from_iterable(groups):
        rows[shard].append(row)
    tables = (_translate_table(f"{prefix}{shard}", shard, tuple(sorted(found))) for shard, found in rows.items())
    return {table.name: table for table in tables}


@functools.lru_cache(256)
def _translate_table(name: str, shard: str, rows: tuple[str, ...]) -> Resource:
    dialed = f"string(filter_state['{_DIALED}'])"
    tables = ("".join(rows[start : start + _MAX_ROWS]) for start in range(0, len(rows), _MAX_ROWS))
    # The dots of an address match any character, but a row has its dots only where no digit is.
    row = f"',' + {dialed} + '=([0-9a-f]+)'"
    formats = [f"%CEL({dialed}.endsWith('{shard}') ? re.extract('{table}', {row}, r'\\1') : '')%" for table in tables]
    return encode_resource(name, extension_config(name, _set_state(SERVICE, formats)))


def _set_state(key: str, formats: Sequence[str]) -> Message:
    """Return a filter that sets a state to the last result that is not empty. The generated modules lack its type."""
    sources = ({"text_format_source": {"inline_string": text}, "omit_empty_values": True} for text in formats)
    common = {"object_key": key, "factory_key": "envoy.string", "skip_if_empty": True}
    config = typed_struct_pb2.TypedStruct(type_url=_CONFIG)
    config.value.update(
        {"on_accept": [{**common, "format_string": {**item, "formatters": [_CEL]}} for item in sources]}
    )
    return config
