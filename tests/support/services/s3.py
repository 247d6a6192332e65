"""A store with S3's protocol on 127.0.0.1, in memory, which checks the signature of each request by itself.

Source: https://docs.aws.amazon.com/AmazonS3/latest/API/sig-v4-header-based-auth.html.
"""

import base64
import hashlib
import hmac
import re
from collections.abc import Mapping
from xml.sax.saxutils import escape

from tests.support.services.object_stores import Request, Response, Store

KEY, SECRET, REGION = "AKIAIOSFODNN7EXAMPLE", "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY", "us-east-1"


def signature(method: str, target: str, headers: Mapping[str, str], names: str) -> str:
    """The signature that a request must have, by its first line and the headers that are signed."""
    path, _, query = target.partition("?")
    lines = [f"{name}:{headers[name].strip()}\n" for name in names.split(";")]
    ordered = "&".join(sorted(query.split("&"))) if query else ""
    request = "\n".join((method, path, ordered, "".join(lines), names, headers["x-amz-content-sha256"]))
    when = headers["x-amz-date"]
    scope = f"{when[:8]}/{REGION}/s3/aws4_request"
    text = f"AWS4-HMAC-SHA256\n{when}\n{scope}\n{hashlib.sha256(request.encode()).hexdigest()}"
    key = ("AWS4" + SECRET).encode()
    for word in (*scope.split("/"), text):
        key = hmac.digest(key, word.encode(), "sha256")
    return key.hex()


class S3Store(Store):
    """S3. `uploads` has the parts of unfinished uploads; with `loses_parts`, none can be completed."""

    def __init__(self) -> None:
        super().__init__()
        self.encryption: set[str | None] = set()
        self.uploads: dict[str, dict[str, bytes]] = {}
        self.loses_parts = False

    def check(self, request: Request) -> Response | None:
        headers = request.headers
        match = re.fullmatch(
            rf"AWS4-HMAC-SHA256 Credential={KEY}/\S+, SignedHeaders=(\S+), Signature=(\w+)",
            headers.get("authorization", ""),
        )
        is_whole = headers.get("x-amz-content-sha256") == hashlib.sha256(request.body).hexdigest()
        if match is None or not is_whole or signature(request.method, request.target, headers, match[1]) != match[2]:
            return Response(403, "<Error><Code>SignatureDoesNotMatch</Code><Message>No</Message></Error>")
        checksum = base64.b64encode(hashlib.md5(request.body).digest()).decode()
        if request.method == "PUT" and headers.get("content-md5") != checksum:  # As a bucket with Object Lock does.
            return Response(400, "<Error><Code>InvalidRequest</Code><Message>Content-MD5 is required</Message></Error>")
        return None

    def respond(self, request: Request) -> Response:
        if "uploadId" in request.query:
            return self._continue_upload(request, request.query["uploadId"])
        if request.method == "GET":
            keys, token = self.page(request.path, request.query["prefix"], request.query.get("continuation-token", ""))
            rows = "".join(f"<Contents><Key>{escape(key)}</Key></Contents>" for key in keys)
            rows += f"<NextContinuationToken>{escape(token)}</NextContinuationToken>" if token else ""
            name = "http://s3.amazonaws.com/doc/2006-03-01/"
            return Response(200, f'<ListBucketResult xmlns="{name}">{rows}</ListBucketResult>')
        if request.method == "DELETE":
            self.objects.pop(request.path, None)
            return Response(204)
        self.encryption.add(request.headers.get("x-amz-server-side-encryption"))
        if "uploads" in request.query:
            self.uploads["a+b"] = {}
            root = "InitiateMultipartUploadResult"
            return Response(200, f"<{root}><UploadId>a+b</UploadId></{root}>")
        self.objects[request.path] = request.body
        return Response(200)

    def _continue_upload(self, request: Request, upload: str) -> Response:
        if request.method == "PUT":
            tag = f'"part-{request.query["partNumber"]}"'
            self.uploads[upload][tag] = request.body
            return Response(200, headers={"ETag": tag})
        if request.method == "POST" and self.loses_parts:
            return Response(200, "<Error><Code>InternalError</Code><Message>Try again.</Message></Error>")
        parts = self.uploads.pop(upload)
        if request.method == "DELETE":
            return Response(204)
        tags = re.findall("<ETag>(.*?)</ETag>", request.body.decode())
        self.objects[request.path] = b"".join(parts[tag] for tag in tags)
        return Response(200, "<CompleteMultipartUploadResult/>")
