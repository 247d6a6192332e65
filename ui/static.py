"""The UI's files: found by path, with their types, an ETag, and a policy that allows no foreign content."""

import hashlib
import html
import re
from functools import cache
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote

ROOT = Path(__file__).parent / "app"
_TYPES = {
    ".html": "text/html; charset=utf-8",
    ".htm": "text/html; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".css": "text/css; charset=utf-8",
    ".svg": "image/svg+xml",
    ".ico": "image/x-icon",
    ".json": "application/json",
    ".map": "application/json",
    ".txt": "text/plain; charset=utf-8",
    ".jpg": "image/jpeg",
    ".mjs": "text/javascript; charset=utf-8",
    ".wasm": "application/wasm",
    **{f".{name}": f"image/{name}" for name in ("avif", "gif", "jpeg", "png", "webp")},
    **{f".{name}": f"font/{name}" for name in ("otf", "ttf", "woff", "woff2")},
}
CONTENT_SECURITY_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'self'; "
    "form-action 'none'; frame-ancestors 'none'"
)


_IMPORT = re.compile(r'^import [^;]*? from "\./([a-z]+\.js)";$', re.MULTILINE)


class StaticResponse(NamedTuple):
    """A file as an HTTP response."""

    status: int
    body: bytes
    content_type: str
    headers: dict[str, str]


@cache
def _read_bundled(name: str) -> tuple[bytes, str] | None:
    data = _read(ROOT, name)
    return (data, hashlib.sha256(data).hexdigest()[:20]) if data is not None else None


def _read(root: Path, name: str) -> bytes | None:
    """Read a file below a directory; None if it does not exist, is outside the directory, or has an unknown type."""
    try:
        path = (root / name).resolve()
        if not path.is_relative_to(root.resolve()) or not path.is_file() or Path(name).suffix.lower() not in _TYPES:
            return None
        return path.read_bytes()
    except (OSError, ValueError):
        return None


def _read_custom(directory: str, name: str) -> tuple[bytes, str] | None:
    """Read a file of a custom UI without caching, so that changes show up immediately."""
    data = _read(Path(directory), name)
    return (data, hashlib.sha256(data).hexdigest()[:20]) if data is not None else None


@cache
def list_initial_modules() -> tuple[str, ...]:
    """List the modules that the first page needs: `app.js` and its static imports, direct and indirect."""
    modules = ["app.js"]
    for name in modules:
        imported = _IMPORT.findall((ROOT / name).read_text())
        modules += sorted(set(imported).difference(modules))
    return tuple(modules)


@cache
def _render_preloads() -> bytes:
    """Render links that make the browser load these modules at once, instead of layer by layer."""
    return "\n  ".join(f'<link rel="modulepreload" href="{name}">' for name in list_initial_modules()).encode()


@cache
def _hash_modules() -> bytes:
    """Return a hash of these modules, so that tabs of different versions do not share a worker."""
    return (
        hashlib.sha256(b"".join((ROOT / name).read_bytes() for name in list_initial_modules()))
        .hexdigest()[:12]
        .encode()
    )


def _has_tag(header: str, tag: str) -> bool:
    """Return whether an `If-None-Match` header has a tag; proxies that re-encode a page mark its tag as weak."""
    listed = (item.strip().removeprefix("W/") for item in header.split(","))
    return any(item in ("*", f'"{tag}"') for item in listed)


def _choose_file(path: str, directory: str) -> str:
    if not directory:
        return path if "." in path and "/" not in path else "index.html"
    if Path(path).suffix.lower() in _TYPES:
        return path
    own_index = str(Path(path, "index.html"))
    return own_index if _read(Path(directory), own_index) is not None else "index.html"


def serve_file(
    path: str, base: str, known_tags: str = "", directory: str = "", datacenter: str = "", has_namespaces: bool = False
) -> StaticResponse:
    """Return the file for a path below the UI's base, or the index page for an application route (no dot).

    Paths with directories also get the page, since our own files are not in directories, and node and service names may
    contain dots. The page contains the agent's `datacenter` and `has_namespaces`; `known_tags` is the browser's
    `If-None-Match` header. With a `directory`, its files are the UI: they are served unchanged and without our content
    security policy, which is not designed for them.
    """
    name = _choose_file(path, directory)
    if name == f"{path}/index.html":  # Its relative links need the slash.
        return StaticResponse(301, b"", "", {"Location": f"{base}{quote(path, errors='surrogateescape')}/"})
    file = _read_custom(directory, name) if directory else _read_bundled(name)
    headers = {
        "Content-Security-Policy": CONTENT_SECURITY_POLICY,
        "X-Content-Type-Options": "nosniff",
        "Referrer-Policy": "same-origin",
        "Cache-Control": "no-cache",
    }
    if directory:
        del headers["Content-Security-Policy"]
    if file is None:
        return StaticResponse(404, b"not found", "text/plain; charset=utf-8", headers)
    data, tag = file
    if name == "index.html" and not directory:
        data = data.replace(b"{{base}}", base.encode()).replace(b"{{modules}}", _render_preloads())
        data = data.replace(b"{{datacenter}}", html.escape(datacenter).encode()).replace(
            b"{{version}}", _hash_modules()
        )
        data = data.replace(b"{{namespaces}}", b"true" if has_namespaces else b"false")
        tag = hashlib.sha256(data).hexdigest()[:20]
    headers["ETag"] = f'"{tag}"'
    if _has_tag(known_tags, tag):
        return StaticResponse(304, b"", "", headers)
    return StaticResponse(200, data, _TYPES[Path(name).suffix.lower()], headers)
