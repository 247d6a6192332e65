"""The map of a bound API gateway that Consul cannot decode."""

import pytest

from model.structs.api_gateway import BoundAPIGatewayConfigEntry
from tests.server.endpoints.fake import FakeServer

KIND = "bound-api-gateway"


@pytest.mark.parametrize("is_lictor", [True, False])
async def test_only_lictor_gets_the_services(is_lictor):
    server = FakeServer()
    server.fsm.store.config_entries.put(1, BoundAPIGatewayConfigEntry(KIND, "edge", services={"db": []}))
    entries = [
        (await server.call("ConfigEntry.Get", kind=KIND, name="edge", knows_audit=is_lictor)).entry,
        *(await server.call("ConfigEntry.List", kind=KIND, knows_audit=is_lictor)).entries,
        *(await server.call("ConfigEntry.ListAll", knows_audit=is_lictor)).entries,
    ]
    assert [bool(entry.services) for entry in entries] == [is_lictor] * 3
