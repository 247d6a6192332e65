"""The requests that pull one module. Sans-IO: a generator yields each `Get`, and is sent its `Reply`.

Its steps hash and unpack, so they belong in a thread.
Sources: the OCI distribution specification, and the token authentication of CNCF Distribution.
"""

import hashlib
import re
from collections.abc import Generator, Sequence
from typing import NamedTuple, TypeVar
from urllib.parse import urlencode

import msgspec

from http_client.request import Request, Target, follow_redirect, parse_url
from http_client.response import ExchangeError, Head
from mesh.wasm.addresses import Peers, is_local_host, is_private
from mesh.wasm.archives import MAX_MODULE, TOO_LARGE, unpack_module
from mesh.wasm.errors import PullError, Unreachable
from mesh.wasm.manifests import MEDIA_TYPES, Manifest, choose_image, choose_layer, parse_manifest
from mesh.wasm.references import Image, Module, parse_image

MAX_REDIRECTS = 5
MAX_DOCUMENT = 256 << 10
"""Maximum bytes of a manifest, or of the response with a token."""
_MAX_CHALLENGE = 4096
_PARAMETER = re.compile(r'\b(realm|service)=(?:"([^"]*)"|([^\s,"]+))', re.IGNORECASE)
_NEEDS_CREDENTIALS = "it does not exist or needs credentials, which lictor does not send"
_UNENCODED = ("Accept-Encoding", "identity")
"""Digests are those of the bytes as they are stored."""


class Get(NamedTuple):
    """A request whose redirects are not followed. Its body is read only with status 200, up to `limit` bytes."""

    request: Request
    limit: int
    peers: Peers


class Reply(NamedTuple):
    """A response, with the IP address that it came from."""

    head: Head
    chunks: Sequence[bytes]
    peer: str


class NoResponse(Unreachable):
    """Thrown into the steps when a request gets no response, for any reason but an invalid certificate."""


T = TypeVar("T")
Steps = Generator[Get, Reply, T]


def pull(url: str, checksum: str = "", known: Module | None = None) -> Steps[Module]:
    """Pull the module at a URL; `checksum` is the digest that the file or image must have. Raises PullError.

    `known` is the result of an earlier pull, which is returned if an image still has its layer.
    """
    try:
        if (image := parse_image(url)) is not None:
            return (yield from _Registry(image, checksum).pull(known))
        request = Request("GET", url, [_UNENCODED])
        reply = yield from _follow(request, (yield Get(request, MAX_MODULE, Peers())), MAX_MODULE)
    except (ExchangeError, UnicodeError):
        raise PullError("it leads to an invalid URL") from None
    code = unpack_module(_body(reply))
    if checksum and checksum not in (_hash(_body(reply)), _hash([code])):
        raise PullError("the file's checksum differs from the plugin's sha256")
    return Module(_hash([code]), code)  # Not the archive's digest: as a layer, that could mean another file in it.


def _follow(request: Request, reply: Reply, limit: int, is_verified: bool = False) -> Steps[Reply]:
    """Follow redirects. Only content that `is_verified` by its digest may leave TLS."""
    redirects = 0
    while (following := follow_redirect(request, reply.head)) is not None:
        old, new, redirects = parse_url(request.url), parse_url(following.url), redirects + 1
        if redirects > MAX_REDIRECTS:
            raise PullError(f"it has more than {MAX_REDIRECTS} redirects")
        if old.secure and not new.secure and not is_verified:
            raise PullError("it is redirected from HTTPS to HTTP")
        # Stricter than the client, which keeps credentials for other ports and for subdomains.
        headers = [item for item in following.headers if item[0] != "Authorization" or _origin(old) == _origin(new)]
        request = following._replace(headers=headers)
        reply = yield Get(request, limit, Peers())
    return reply


def _origin(target: Target) -> tuple[bool, str, int]:
    return target.secure, target.host, target.port


def _body(reply: Reply) -> Sequence[bytes]:
    if reply.head.status != 200:
        raise PullError(f"the server responds with status {reply.head.status}")
    return reply.chunks


def _hash(chunks: Sequence[bytes]) -> str:
    digest = hashlib.sha256()
    for chunk in chunks:
        digest.update(chunk)
    return digest.hexdigest()


class _Token(msgspec.Struct):
    token: str = ""
    access_token: str = ""


class _Registry:
    """One pull from a registry."""

    def __init__(self, image: Image, checksum: str) -> None:
        self._image = image
        self._checksum = checksum
        self._base = f"https://{image.registry}"
        self._peer: str | None = None
        """The registry's address, once it has responded."""
        self._peers = Peers()
        self._token = ""

    def pull(self, known: Module | None) -> Steps[Module]:
        digest, manifest = yield from self._get_manifest(self._image.digest)
        digests = [digest]
        if manifest.manifests is not None:
            digest, manifest = yield from self._get_manifest(choose_image(manifest.manifests, self._checksum).checksum)
            digests.append(digest)
        if self._checksum and self._checksum not in digests:
            raise PullError("the image's digest differs from the plugin's sha256")
        layer = choose_layer(manifest)
        if known is not None and known.digest == layer.checksum:
            return known
        if layer.size > MAX_MODULE:
            raise PullError(TOO_LARGE)
        chunks = yield from self._get(f"blobs/sha256:{layer.checksum}", MAX_MODULE, layer.checksum)
        return Module(layer.checksum, unpack_module(chunks, "plugin.wasm"))

    def _get_manifest(self, checksum: str) -> Steps[tuple[str, Manifest]]:
        name = f"sha256:{checksum}" if checksum else self._image.tag
        chunks = yield from self._get(f"manifests/{name}", MAX_DOCUMENT, checksum)
        return _hash(chunks), parse_manifest(b"".join(chunks))

    def _get(self, path: str, limit: int, checksum: str) -> Steps[Sequence[bytes]]:
        """Return a manifest or a blob, verified if it has a checksum."""
        reply = yield from self._send(path, limit)
        if reply.head.status == 401:
            self._token = yield from self._get_token(reply.head)
            reply = yield from self._send(path, limit)
        reply = yield from _follow(self._request(path), reply, limit, bool(checksum))
        if reply.head.status in (401, 403):
            raise PullError(_NEEDS_CREDENTIALS)
        chunks = _body(reply)
        if checksum and _hash(chunks) != checksum:
            raise PullError("the registry's content differs from its digest")
        return chunks

    def _request(self, path: str) -> Request:
        headers = [_UNENCODED, ("Accept", ", ".join(MEDIA_TYPES) if path.startswith("manifests/") else "*/*")]
        if self._token:
            headers.append(("Authorization", f"Bearer {self._token}"))
        return Request("GET", f"{self._base}/v2/{self._image.repository}/{path}", headers)

    def _send(self, path: str, limit: int) -> Steps[Reply]:
        """Send a request. As in Istio, the first one finds out whether a registry lacks TLS.

        Whoever can break a connection could then supply the code. So without a digest, the address must be private.
        """
        try:
            reply = yield Get(self._request(path), limit, self._peers)
        except NoResponse:
            target = parse_url(self._base)
            if self._peer is not None or not (target.port != 443 or is_local_host(target.host)):
                raise
            self._base = f"http://{self._image.registry}"
            is_pinned = bool(self._checksum or self._image.digest)
            reply = yield Get(self._request(path), limit, Peers(private=None if is_pinned else True))
            self._peers = Peers(only=reply.peer)
        self._peer = reply.peer
        return reply

    def _get_token(self, head: Head) -> Steps[str]:
        """Return an anonymous token.

        The registry names any URL and then gets a part of its response. So that must be the registry itself, or have a
        certificate and be as public as the registry; and it is not redirected.
        """
        challenge = next((item for item in head.all("www-authenticate") if item[:7].lower() == "bearer "), "")
        found = {name.lower(): quoted or bare for name, quoted, bare in _PARAMETER.findall(challenge[:_MAX_CHALLENGE])}
        if not (realm := found.pop("realm", "")):
            raise PullError(_NEEDS_CREDENTIALS)
        if _origin(parse_url(realm)) == _origin(parse_url(self._base)):
            peers = self._peers
        elif parse_url(realm).secure:
            peers = Peers(private=None if is_private(self._peer or "") else False)
        else:
            raise PullError("the registry's token service is another server, and has no TLS")
        query = urlencode({**found, "scope": f"repository:{self._image.repository}:pull"}, errors="replace")
        reply = yield Get(Request("GET", f"{realm}{'&' if '?' in realm else '?'}{query}"), MAX_DOCUMENT, peers)
        if reply.head.status in (401, 403):
            raise PullError(_NEEDS_CREDENTIALS)
        try:
            granted = msgspec.json.decode(b"".join(_body(reply)), type=_Token)
        except (msgspec.DecodeError, ValueError, RecursionError):
            granted = _Token()
        if not re.fullmatch("[!-~]+", token := granted.token or granted.access_token):
            raise PullError("the registry's token service returns no token")
        return token
