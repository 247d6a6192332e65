"""A client of S3, and of other stores that speak its protocol. Blocking.

Source: https://docs.aws.amazon.com/AmazonS3/latest/API/ (PutObject, multipart uploads, ListObjectsV2, DeleteObject).
"""

import base64
import contextlib
import hashlib
import ipaddress
import os
import time
from collections.abc import Iterator, Mapping
from typing import BinaryIO, NamedTuple
from urllib.parse import quote, urlencode, urlsplit
from xml.sax.saxutils import escape

from agent.snapshot_agent.buckets import MAX_PAGES, parse_xml, read_parts, send_to_store
from http_client.clouds.api_requests import check_endpoint
from http_client.clouds.aws_account import assume_role, find_credentials, find_region, validate_credentials
from http_client.clouds.errors import CloudError
from http_client.response import Head
from model.aws.regions import is_region, region_domain
from model.aws.signature import Credentials, CredentialScope, sign_request

MAX_SINGLE_UPLOAD = 5_000_000_000
"""S3's size limit for one request. Multipart uploads need more permissions, so only larger files use them."""
CHUNK_SIZE = 1 << 20


class S3Settings(NamedTuple):
    """A bucket and the account that uses it. Empty settings are looked up as in AWS's own tools."""

    bucket: str
    region: str = ""
    endpoint: str = ""
    force_path_style: bool = False
    access_key_id: str = ""
    secret_access_key: str = ""
    session_token: str = ""
    role_arn: str = ""
    role_session_name: str = ""
    web_identity_token_file: str = ""
    sts_endpoint: str = ""


class S3Bucket:
    """Implements `Bucket`."""

    def __init__(self, settings: S3Settings, env: Mapping[str, str], headers: Mapping[str, str] = {}) -> None:
        """Check the settings; `headers` are set on new objects. Raises CloudError."""
        self._settings = settings
        self._headers = headers
        self._env = env
        self._region = settings.region or find_region(env)
        if not self._region:
            raise CloudError("the S3 region is missing")
        domain = region_domain(self._region)
        base = check_endpoint("S3", settings.endpoint or env.get("AWS_S3_ENDPOINT") or f"s3.{self._region}.{domain}")
        parts = urlsplit(base)
        if settings.sts_endpoint:
            self._sts = check_endpoint("STS", settings.sts_endpoint) + "/" * settings.sts_endpoint.endswith("/")
        elif is_region(self._region):
            self._sts = f"https://sts.{self._region}.{domain}/"
        else:
            self._sts = "https://sts.amazonaws.com/"  # The region belongs to a store other than AWS.
        # A bucket name with a dot does not match the domain's wildcard certificate.
        if settings.force_path_style or "." in settings.bucket or _is_address(parts.hostname or ""):
            self._url = f"{base}/{quote(settings.bucket, safe='')}"
        else:
            self._url = f"{parts.scheme}://{settings.bucket}.{parts.netloc}{parts.path}"

    def put(self, key: str, source: BinaryIO) -> None:
        """Store a file, from its beginning."""
        if source.seek(0, os.SEEK_END) > MAX_SINGLE_UPLOAD:
            self._put_parts(key, source)
        else:
            self._send("PUT", key, {}, self._headers, source=source)

    def _put_parts(self, key: str, source: BinaryIO) -> None:
        _, response = self._send("POST", key, {"uploads": ""}, self._headers)
        fields = dict(parse_xml(self._url, response, "InitiateMultipartUploadResult"))
        upload = {"uploadId": fields.get("UploadId", "")}
        try:
            parts = []
            for number, part in enumerate(read_parts(source), 1):
                head, _ = self._send("PUT", key, {"partNumber": str(number), **upload}, body=part)
                parts.append(f"<Part><PartNumber>{number}</PartNumber><ETag>{escape(head.get('etag'))}</ETag></Part>")
            document = f"<CompleteMultipartUpload>{''.join(parts)}</CompleteMultipartUpload>"
            _, response = self._send("POST", key, upload, {"Content-Type": "application/xml"}, document.encode())
            parse_xml(self._url, response, "CompleteMultipartUploadResult")  # Errors may come with status 200.
        except (CloudError, OSError):
            with contextlib.suppress(CloudError):
                self._send("DELETE", key, upload)  # Parts are kept, and billed, until their upload is aborted.
            raise

    def list(self, prefix: str) -> Iterator[str]:
        """Iterate over the keys with a prefix."""
        query = {"list-type": "2", "prefix": prefix}
        for _ in range(MAX_PAGES):
            fields = parse_xml(self._url, self._send("GET", "", query)[1], "ListBucketResult")
            yield from (text for name, text in fields if name == "Key")
            token = dict(fields).get("NextContinuationToken")
            if not token:
                return
            query["continuation-token"] = token

    def delete(self, key: str) -> None:
        """Delete an object."""
        self._send("DELETE", key, {})

    def _send(
        self,
        method: str,
        key: str,
        query: Mapping[str, str],
        headers: Mapping[str, str] = {},
        body: bytes = b"",
        source: BinaryIO | None = None,
    ) -> tuple[Head, bytes]:
        """Sign and send a request, whose body is either `body` or the whole file `source`."""
        url = f"{self._url}/{quote(key)}" + (f"?{urlencode(query, quote_via=quote)}" if query else "")
        digest, checksum = hashlib.sha256(body), hashlib.md5(body, usedforsecurity=False)
        if source is not None:
            source.seek(0)
            while chunk := source.read(CHUNK_SIZE):
                digest.update(chunk)
                checksum.update(chunk)
            source.seek(0)
        headers = {**headers, "X-Amz-Content-Sha256": digest.hexdigest()}
        if method == "PUT":  # Buckets with Object Lock require it for objects and parts.
            headers["Content-MD5"] = base64.b64encode(checksum.digest()).decode()
        timestamp = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        signed = sign_request(
            self._find_credentials(),
            CredentialScope("s3", self._region),
            method,
            url,
            headers,
            b"",
            timestamp,
            digest.hexdigest(),
        )
        return send_to_store(method, url, signed, body, source)

    def _find_credentials(self) -> Credentials:
        """Return valid credentials: temporary ones expire between two snapshots."""
        settings, env = self._settings, dict(self._env)
        for variable, value in (
            ("AWS_REGION", self._region),
            ("AWS_ROLE_ARN", settings.role_arn),
            ("AWS_ROLE_SESSION_NAME", settings.role_session_name),
            ("AWS_WEB_IDENTITY_TOKEN_FILE", settings.web_identity_token_file),
        ):
            if value:
                env[variable] = value
        if settings.access_key_id:
            credentials = validate_credentials(
                settings.access_key_id, settings.secret_access_key, settings.session_token
            )
        else:
            credentials = find_credentials(env, self._sts)
        if not settings.role_arn or (env.get("AWS_WEB_IDENTITY_TOKEN_FILE") and not settings.access_key_id):
            return credentials
        role = {"role_arn": settings.role_arn, "role_session_name": settings.role_session_name}
        return assume_role(credentials, role, self._sts, self._region)


def _is_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
