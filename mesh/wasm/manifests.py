"""Finds the layer with the module in the manifests of an image.

Sources: the OCI image specification, and both variants of the Wasm image specification (github.com/solo-io/wasm).
"""

import re

import msgspec

from mesh.wasm.errors import PullError

MEDIA_TYPES = (
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.docker.distribution.manifest.v2+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
)
_MODULE_TYPES = ("application/vnd.module.wasm.content.layer.v1+wasm", "application/wasm")
_ARCHIVE_TYPES = (
    "application/vnd.oci.image.layer.v1.tar+gzip",
    "application/vnd.oci.image.layer.v1.tar",
    "application/vnd.docker.image.rootfs.diff.tar.gzip",
)


class Platform(msgspec.Struct, frozen=True):
    """What an image of an index was built for."""

    os: str = ""
    architecture: str = ""


class Descriptor(msgspec.Struct, frozen=True, rename="camel"):
    """A reference to a layer, or to another manifest; `size` is in bytes."""

    digest: str
    size: int = 0
    media_type: str = ""
    platform: Platform | None = None

    @property
    def checksum(self) -> str:
        """The digest without its algorithm. Raises PullError unless that is SHA-256."""
        if not re.fullmatch("sha256:[0-9a-f]{64}", self.digest):
            raise PullError("the image has a digest that is not SHA-256")
        return self.digest.removeprefix("sha256:")


class Manifest(msgspec.Struct, frozen=True):
    """An image with its `layers`, or an index with its `manifests`."""

    layers: list[Descriptor] | None = None
    manifests: list[Descriptor] | None = None


def parse_manifest(body: bytes) -> Manifest:
    """Parse a manifest or an index. Raises PullError."""
    try:
        return msgspec.json.decode(body, type=Manifest)
    except (msgspec.DecodeError, ValueError, RecursionError):
        raise PullError("the registry returns no valid manifest") from None


def choose_image(images: list[Descriptor], checksum: str = "") -> Descriptor:
    """Choose from an index: the image with a checksum, else that for Istio's platform, else any. Raises PullError.

    A module runs on every platform. Attestations are listed like images, with the platform `unknown`.
    """
    usable = [item for item in images if item.platform != Platform("unknown", "unknown")]
    if not usable:
        raise PullError("the index lists no image")
    usual = (None, Platform("linux", "amd64"))
    return min(usable, key=lambda item: (item.digest != f"sha256:{checksum}", item.platform not in usual))


def choose_layer(manifest: Manifest) -> Descriptor:
    """Return the layer that is the module, or else the last one, which must be an archive. Raises PullError."""
    layers = manifest.layers or []
    if modules := [item for item in layers if item.media_type in _MODULE_TYPES]:
        return modules[0]
    if not layers or layers[-1].media_type not in _ARCHIVE_TYPES:
        raise PullError("the image has no Wasm layer, and does not end with a tar or tar.gz layer")
    return layers[-1]
