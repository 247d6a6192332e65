"""Modules in gzip and tar."""

import contextlib
import gzip
import random

import pytest

from mesh.wasm import archives
from mesh.wasm.archives import unpack_module
from mesh.wasm.errors import PullError
from tests.mesh.wasm.modules import tar, teapot_module

MODULE = teapot_module(padding=600_000)
ARCHIVE = tar({"notes": b"text", "dir/plugin.wasm": MODULE})
FORMS = {
    "plain": MODULE,
    "gzip": gzip.compress(MODULE),
    "tar": ARCHIVE,
    "tar.gz": gzip.compress(ARCHIVE),
    "members": gzip.compress(ARCHIVE[:700]) + gzip.compress(ARCHIVE[700:]),
}
INVALID = {
    "not a WebAssembly": [b"", b"<html>" * 200, tar({"plugin.wasm": b"text"}), b"\0asm\x0d\0\1\0"],
    "not a whole": [MODULE[:8], MODULE[:9], MODULE[:40], MODULE[:-1], gzip.compress(MODULE[:1000])],
    "has no plugin.wasm": [tar({"other.wasm": MODULE})],
    "incomplete": [ARCHIVE[:5000], FORMS["gzip"][:-4]],
    "gzip data is invalid": [b"\x1f\x8bnothing"],
    "too many parts": [gzip.compress(b"") * 10_001],
}


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("size", [7, 1 << 20])
def test_a_module_is_unpacked_from_any_chunks(form: str, size: int) -> None:
    data = FORMS[form]
    assert unpack_module((data[at : at + size] for at in range(0, len(data), size)), "plugin.wasm") == MODULE


def test_without_a_name_the_first_file_is_the_module() -> None:
    assert unpack_module([tar({"filter.wasm": MODULE})]) == MODULE


@pytest.mark.parametrize("reason", INVALID)
def test_anything_else_is_refused(reason: str) -> None:
    for data in INVALID[reason]:
        with pytest.raises(PullError, match=reason):
            unpack_module([data], "plugin.wasm")


def test_the_unpacked_size_is_limited_also_for_other_files(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(archives, "MAX_MODULE", 500_000)
    for data in (MODULE, tar({"other": MODULE, "plugin.wasm": teapot_module()})):
        with pytest.raises(PullError, match="unpacked, it is larger"):
            unpack_module([gzip.compress(data)], "plugin.wasm")


def test_damaged_archives_raise_no_other_error() -> None:
    choices, archive = random.Random(1), tar({"notes": b"text", "plugin.wasm": teapot_module()})
    for original in (archive[:4096], gzip.compress(archive)) * 500:
        data = bytearray(original)
        data[choices.randrange(len(data))] = choices.randrange(256)
        with contextlib.suppress(PullError):
            assert unpack_module([bytes(data)], "plugin.wasm").startswith(b"\0asm")
