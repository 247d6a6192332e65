"""Modules, and the names of their OCI images, with Docker's defaults for the registry and the tag."""

import re
from typing import NamedTuple

import msgspec

SCHEME = "oci://"
LATEST = "latest"
_DOCKER_HUB = "index.docker.io"
_REGISTRY = re.compile(r"(?:[A-Za-z0-9_.-]{1,253}|\[[0-9a-fA-F:]{2,39}\])(?::([0-9]{1,5}))?")
_COMPONENT = r"[a-z0-9][a-z0-9._-]*"
_IMAGE = re.compile(rf"({_COMPONENT}(?:/{_COMPONENT})*)(?::(\w[\w.-]{{0,127}}))?(?:@sha256:([0-9a-f]{{64}}))?", re.A)
_MAX_LENGTH = 1024


class Module(msgspec.Struct, frozen=True):
    """A WebAssembly module that the agent has pulled; `digest` is the SHA-256 of its image's layer, or else its own."""

    digest: str
    code: bytes

    def __repr__(self) -> str:
        return f"Module({self.digest!r}, {len(self.code)} bytes)"


class Image(NamedTuple):
    """An image; `registry` may have a port. `digest` is a SHA-256 checksum or "", and takes precedence over `tag`."""

    registry: str
    repository: str
    tag: str
    digest: str


def parse_image(url: str) -> Image | None:
    """Parse `oci://[REGISTRY/]REPOSITORY[:TAG][@sha256:DIGEST]`; None for anything else."""
    if not url.startswith(SCHEME) or len(url) > _MAX_LENGTH:
        return None
    name = url.removeprefix(SCHEME)
    registry, slash, rest = name.partition("/")
    if not slash or not ("." in registry or ":" in registry or registry == "localhost"):
        registry, rest = _DOCKER_HUB, name
    host, image = _REGISTRY.fullmatch(registry), _IMAGE.fullmatch(rest)
    if host is None or image is None or not 0 < int(host[1] or 443) < 65536:
        return None
    repository = image[1]
    if registry in ("docker.io", _DOCKER_HUB):
        registry, repository = _DOCKER_HUB, repository if "/" in repository else f"library/{repository}"
    return Image(registry, repository, image[2] or LATEST, image[3] or "")


class ModuleState(NamedTuple):
    """A plugin's module if there is one, and why it is missing or may be outdated."""

    module: Module | None = None
    problem: str = ""
    is_expected: bool = False
    """Whether the first attempts to pull it are still going on."""
    has_response: bool = False
    """Whether the server has answered a failed pull, so that Envoy would fare no better."""
