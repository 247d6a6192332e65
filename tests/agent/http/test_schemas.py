"""Each name among the components of the OpenAPI document stands for one struct."""

import msgspec
import pytest

from agent.http.schemas import Schemas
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
