"""What metadata may look like."""

import pytest

from mesh.services.metadata import metadata_problem, pairs_problem, service_metadata_problem


@pytest.mark.parametrize(
    ("meta", "text"),
    [
        ({"": "x"}, "Key cannot be blank"),
        ({"a b": "x"}, "Key contains invalid characters"),
        ({"k" * 129: "x"}, "Key is too long (limit: 128 characters)"),
        ({"k": "v" * 513}, "Value is too long (limit: 512 characters)"),
        ({"consul-x": "y"}, "Key prefix 'consul-' is reserved for internal use"),
        ({str(number): "" for number in range(65)}, "cannot contain more than 64 key/value pairs"),
    ],
)
def test_invalid_metadata_is_rejected(meta: dict[str, str], text: str) -> None:
    assert metadata_problem(meta).endswith(text)


def test_valid_metadata_is_accepted() -> None:
    assert metadata_problem({"k" * 128: "v" * 512, "ok-Key_1": ""}) == metadata_problem(None) == ""
    assert pairs_problem({"consul-x": "y"}) == "", "queries may ask for it"


def test_a_mesh_gateway_may_set_the_wan_federation_key() -> None:
    says = {"consul-wan-federation": "1"}
    assert not service_metadata_problem("mesh-gateway", says) and service_metadata_problem("", says)
