"""An OCI registry for tests, with anonymous tokens, whose blobs are at another server."""

import gzip
import hashlib
import json
import ssl
from collections.abc import Mapping
from typing import Any, NamedTuple
from urllib.parse import parse_qs, urlsplit

from tests.mesh.envoy.apps import Handler, HttpServer
from tests.mesh.wasm.modules import tar

COMPAT = "application/vnd.oci.image.layer.v1.tar+gzip"
ARTIFACT = "application/vnd.module.wasm.content.layer.v1+wasm"
TOKEN = "anonymous-token"


class Answer(NamedTuple):
    body: bytes = b""
    status: int = 200
    headers: Mapping[str, str] = {}


def redirect(url: str) -> Answer:
    return Answer(status=307, headers={"Location": url})


class Server(HttpServer):
    """Answers by path, and notes each path with its `Authorization`."""

    def __init__(self, tls: ssl.SSLContext | None = None) -> None:
        self.answers: dict[str, Answer] = {}
        self.requests: list[tuple[str, str]] = []
        server = self

        class Answering(Handler):
            def handle(self) -> None:
                if self.rfile.peek(1)[:1] == b"\x16":  # A TLS handshake, which need not have an end of line.
                    self.wfile.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
                else:
                    super().handle()

            def do_GET(self) -> None:
                url, authorization = urlsplit(self.path), self.headers.get("Authorization", "")
                server.requests.append((url.path, authorization))
                answer = server.answer(url.path, parse_qs(url.query), authorization)
                self.send_response(answer.status)
                for name, value in {"Content-Length": str(len(answer.body)), **answer.headers}.items():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(answer.body)

        super().__init__(Answering, tls)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.port}"

    def answer(self, path: str, query: dict[str, list[str]], authorization: str) -> Answer:
        return self.answers.get(path, Answer(b"a private page", 404))


class Registry(Server):
    """Has the repository `team/plugin`."""

    def __init__(self, tls: ssl.SSLContext | None = None) -> None:
        super().__init__(tls)
        self.storage = Server()
        self.image = f"oci://127.0.0.1:{self.port}/team/plugin"
        self.challenge = f'Bearer realm="{self.url}/token",service="test",scope="repository:team/plugin:pull"'
        self.answers["/token"] = Answer(json.dumps({"token": TOKEN}).encode())

    def answer(self, path: str, query: dict[str, list[str]], authorization: str) -> Answer:
        if path == "/token" and query != {"service": ["test"], "scope": ["repository:team/plugin:pull"]}:
            return Answer(status=400)
        if path.startswith("/v2/") and authorization != f"Bearer {TOKEN}":
            return Answer(status=401, headers={"WWW-Authenticate": self.challenge})
        return super().answer(path, query, authorization)

    def stop(self) -> None:
        super().stop()
        self.storage.stop()

    def add_layer(self, content: bytes, media_type: str) -> dict[str, Any]:
        """Store a blob, and return its descriptor."""
        digest = f"sha256:{hashlib.sha256(content).hexdigest()}"
        self.answers[f"/v2/team/plugin/blobs/{digest}"] = redirect(f"{self.storage.url}/{digest}")
        self.storage.answers[f"/{digest}"] = Answer(content)
        return {"mediaType": media_type, "digest": digest, "size": len(content)}

    def add_manifest(self, tag: str, **content: Any) -> str:
        """Store a manifest or an index, and return its checksum."""
        body = json.dumps({"schemaVersion": 2, **content}).encode()
        checksum = hashlib.sha256(body).hexdigest()
        for name in (tag, f"sha256:{checksum}"):
            self.answers[f"/v2/team/plugin/manifests/{name}"] = Answer(body)
        return checksum

    def push(self, tag: str, module: bytes) -> str:
        """Store a module as an image of the variant "compat", and return its checksum."""
        content = gzip.compress(tar({"runtime-config.json": b"{}", "./plugin.wasm": module}), 1, mtime=0)
        return self.add_manifest(tag, layers=[self.add_layer(b"a base", COMPAT), self.add_layer(content, COMPAT)])
