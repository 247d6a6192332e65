"""The ports at which a sidecar's plugins see the calls to its services."""

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from mesh.extensions.plugins import ALL_PORTS, Plugin, PluginMatch
from mesh.snapshot.draft import Draft
from model.kinds import CONNECT_PROXY


def limit_to_services(plugin: Plugin, owners: Sequence[Draft]) -> Plugin:
    """Return a plugin whose `match` has the numbers of its `service_ports`; `owners` are the services that have it.

    Ports decide, not names: another service that leads to the same port of the program is no way around the plugin.
    A plugin stays as it is where the numbers are unknown.
    """
    if plugin.service_ports is None or any(owner.service.kind != CONNECT_PROXY for owner in owners):
        return plugin
    numbers = {number for owner in owners for number in _list_numbers(owner, plugin.service_ports)}
    if not numbers or 0 in numbers:
        return plugin
    match = [PluginMatch("inbound", sorted(numbers))]
    for item in plugin.match or [PluginMatch()]:
        if item.ports:
            match.append(item)
        elif item.listener != "inbound":
            match.append(PluginMatch("outbound"))
    return replace(plugin, match=match)


def _list_numbers(draft: Draft, names: Sequence[str]) -> Iterator[int]:
    proxy, wanted = draft.service.proxy, {name.lower() for name in names}
    if ALL_PORTS in wanted or "" in wanted:
        yield proxy.local_service_port
    for port in proxy.local_service_ports or ():
        if ALL_PORTS in wanted or port.name.lower() in wanted:
            yield port.port
