"""An empty value replaces the caller's header, but is not added."""

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from mesh.envoy.http.routes import _header_options
from mesh.requests import HeaderChanges


def test_only_a_header_that_is_set_may_be_empty():
    options = _header_options(HeaderChanges(add=(("x-added", ""),), set=(("x-set", ""),)), HeaderChanges())
    kept = {option["header"]["key"]: option["keep_empty_value"] for option in options["request_headers_to_add"]}
    assert kept == {"x-added": False, "x-set": True}
