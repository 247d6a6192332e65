"""Addresses that are given to services by hand."""

from model.store.tables import Indexes, Journal
from model.structs.catalog import ServiceRef
from model.structs.operator import AssignVirtualIPsRequest
from server.state.virtual_ips import VirtualIps


def test_an_address_belongs_to_the_service_last_assigned_it() -> None:
    journal = Journal()
    table = VirtualIps(journal, Indexes(journal))
    (assign,) = (one.apply for one in table.commands())
    for name in ("web", "api"):
        table.assign(1, name)
    first = assign(2, AssignVirtualIPsRequest(service="web", manual_vips=["10.9.0.1", "10.9.0.2"]))
    assert (first.found, first.unassigned_from) == (True, None)
    second = assign(3, AssignVirtualIPsRequest(service="API", manual_vips=["10.9.0.2"]))
    assert [one.service_name.name for one in second.unassigned_from] == ["web"]
    assert (table.manual_ips("web"), table.manual_ips("api")) == (["10.9.0.1"], ["10.9.0.2"])
    assert not assign(4, AssignVirtualIPsRequest(service="nosuch", manual_vips=["10.9.0.9"])).found
    assign(5, AssignVirtualIPsRequest(service="web"))
    assert table.manual_ips("web") == []


def test_bulk_assignment_uses_freed_addresses_first() -> None:
    journal = Journal()
    table = VirtualIps(journal, Indexes(journal))
    assert table.assign_all(1, [*map(ServiceRef, "abc")]) == ["240.0.0.1", "240.0.0.2", "240.0.0.3"]
    for name in ("a", "c"):
        table.release(2, name)
    assert table.assign_all(3, [*map(ServiceRef, "dbDef")]) == [
        *("240.0.0.1", "240.0.0.2", "240.0.0.1", "240.0.0.3", "240.0.0.4"),
    ]
    assert table.assign(4, "g") == "240.0.0.5"
    row = table.assigned.get(("", "d", ""))
    assert row is not None and row.service.service_name.name == "d", (
        "the first spelling counts, as when one comes after the other"
    )
