"""The names of images."""

import pytest

from mesh.wasm.references import Image, parse_image

DIGEST = "ab" * 32


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("ghcr.io/a/b:1.2", Image("ghcr.io", "a/b", "1.2", "")),
        ("private-registry:5000/b", Image("private-registry:5000", "b", "latest", "")),
        (f"[::1]:5000/b:v1@sha256:{DIGEST}", Image("[::1]:5000", "b", "v1", DIGEST)),
        ("localhost/b", Image("localhost", "b", "latest", "")),
        ("team/b", Image("index.docker.io", "team/b", "latest", "")),
        ("b:1", Image("index.docker.io", "library/b", "1", "")),
        ("docker.io/b", Image("index.docker.io", "library/b", "latest", "")),
    ],
)
def test_names_have_dockers_defaults(name: str, expected: Image) -> None:
    assert parse_image(f"oci://{name}") == expected


@pytest.mark.parametrize(
    "name", ["", "a.b/", "a.b/../c", "a.b/c?d", "u:p@a.b/c", "a.b:0/c", "a.b:70000/c", "a.b/c@md5:00", "a.b/c:d\n"]
)
def test_other_names_are_invalid(name: str) -> None:
    assert parse_image(f"oci://{name}") is None
