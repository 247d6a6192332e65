"""Which requests a route's conditions match, and which later routes they shadow."""

import pytest

from mesh.explain.requests import Request, covers, matches
from mesh.requests import RequestMatch

API, ANY_API = (RequestMatch(path_prefix="/api", ignores_case=ignores) for ignores in (False, True))


@pytest.mark.parametrize(("match", "path", "expected"), [(API, "/API/x", False), (ANY_API, "/API/x", True)])
def test_a_path_matches_in_any_case_on_request(match: RequestMatch, path: str, expected: bool) -> None:
    assert matches(match, Request(path)) == expected


@pytest.mark.parametrize(
    ("earlier", "later", "expected"),
    [
        (API, ANY_API, False),
        (ANY_API, API, True),
        (ANY_API, RequestMatch(path_exact="/Api/x"), True),
        (API, RequestMatch(path_exact="/Api/x"), False),
        (RequestMatch(path_prefix="/"), ANY_API, True),
    ],
)
def test_a_route_covers_later_ones(earlier: RequestMatch, later: RequestMatch, expected: bool) -> None:
    assert covers(earlier, later) == expected
