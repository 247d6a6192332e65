"""Each name among the components of the OpenAPI document stands for one struct."""

import msgspec
import pytest

from agent.http.schemas import Schemas
from agent.http.tenants import list_tenant_parameters
from mesh.snapshot import compat
from model.structs import catalog


@pytest.mark.parametrize("kinds", [(catalog.Upstream, compat.Upstream), (compat.Upstream, catalog.Upstream)])
def test_the_upstreams_of_registrations_and_of_snapshots_have_their_own_schemas(kinds: tuple[type, type]) -> None:
    schemas = Schemas()
    names = {kind: schemas.of(kind)["$ref"].rpartition("/")[2] for kind in kinds}
    assert names[catalog.Upstream] == "Upstream"
    assert "DestinationName" in schemas.components["Upstream"]["properties"]
    assert "bind_address" in schemas.components[names[compat.Upstream]]["properties"]


@pytest.mark.parametrize("step", [1, -1])
def test_a_struct_inside_another_may_not_have_a_name_that_is_in_use(step: int) -> None:
    outer = msgspec.defstruct("Outer", [("inner", msgspec.defstruct("Locality", [("other", int)]))])
    first, second = (outer, catalog.Locality)[::step]
    schemas = Schemas()
    schemas.of(first)
    with pytest.raises(TypeError, match="two structs are called Locality"):
        schemas.of(second)


def test_a_row_in_a_namespace_may_have_a_partition() -> None:
    schemas = Schemas()
    schemas.of(catalog.HealthCheck)
    assert {"Namespace", "Partition"} <= schemas.components["HealthCheck"]["properties"].keys()


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("/v1/kv/{key}", {"ns", "X-Consul-Namespace", "partition"}),
        ("/v1/connect/proxies", {"ns", "X-Consul-Namespace", "partition"}),
        ("/v1/query", {"ns", "X-Consul-Namespace", "partition"}),
        ("/v1/catalog/nodes", {"partition"}),
        ("/v1/status/leader", set()),
    ],
)
def test_only_operations_in_namespaces_take_one(path: str, expected: set[str]) -> None:
    assert set(list_tenant_parameters(path)) == expected
