"""The admission webhooks: one injects the proxy into Pods, one validates configuration entries.

A Pod that should have a proxy and cannot get one is rejected, as no intention would protect it. So is one to which
another mesh adds a proxy beside ours.
"""

import asyncio
import base64
import contextlib
import logging
import ssl
import tempfile
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import msgspec
from aiohttp import web

from http_client.api.protocol import join_path
from kubernetes_controller.client.api import KubernetesApi, KubernetesError
from kubernetes_controller.client.informer import Informer
from kubernetes_controller.client.objects import Metadata, Namespace, Pod, Resource, WebhookConfiguration
from kubernetes_controller.context import INJECTORS, ControllerContext
from kubernetes_controller.documents.definitions import PEERING_KINDS
from kubernetes_controller.other_meshes.takeover import decide, find_second_proxy, find_unclear_switch
from kubernetes_controller.peering.plan import PeeringError, parse_request
from kubernetes_controller.pods.injection import Injection, admit, json_patch
from kubernetes_controller.secrets import CA, CA_KEY, VALIDITY_DAYS, WEBHOOK_CA_NAME, ensure_secret
from mesh.documents.names import Names
from mesh.documents.translation import translate
from mesh.identity.agent_ca import CertificateAndKey, CertificateSpec, create_authority, issue_certificate
from model.namespaces import stored
from rpc.contexts import server_context, use_certificate

log = logging.getLogger("lictor.kubernetes")

MAX_REVIEW_BYTES = 4 << 20
"""Maximum bytes per request; an object is at most 1.5 MB, and may be included twice."""
NAMESPACE_TIMEOUT = 2.0
"""Seconds after which the webhook uses its own copy of a namespace."""
RESTORE_DELAY, RESTORE_INTERVAL = 0.5, 60.0
"""Seconds after a change of the injection's configuration, and after the last time, at which the CA is restored."""


class AdmissionRequest(msgspec.Struct):
    """The `request` of an AdmissionReview."""

    uid: str
    namespace: str = ""
    object: dict[str, Any] = {}


class AdmissionReview(msgspec.Struct):
    """An AdmissionReview."""

    request: AdmissionRequest


_Reviewer = Callable[[AdmissionRequest], dict[str, Any]]


def review_pod(request: AdmissionRequest, injection: Injection, namespace: Metadata) -> dict[str, Any]:
    """Return the response for a new Pod: a patch that adds its proxy."""
    response: dict[str, Any] = {"uid": request.uid, "allowed": True}
    try:
        injected, problems = admit(request.object, injection, namespace)
        conflict = find_second_proxy(msgspec.convert({"metadata": {}, **request.object}, Pod))
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        log.warning("cannot read a Pod: namespace=%s error=%s", request.namespace, error)
        if not _may_need_proxy(request.object, injection, namespace):
            return response
        return _refuse(request, 422, "Invalid", f"lictor cannot add its proxy to the Pod: {error}")
    if conflict:
        return _refuse(request, 409, "Conflict", conflict)
    if unclear := find_unclear_switch((injected or request.object).get("metadata") or {}):
        return _refuse(request, 422, "Invalid", unclear)
    if problems:
        response["warnings"] = [text[:250] for text in problems]
    if injected is not None:
        changes = msgspec.json.encode(json_patch(request.object, injected))
        response |= {"patchType": "JSONPatch", "patch": base64.b64encode(changes).decode()}
    return response


def _may_need_proxy(pod: Mapping[str, Any], injection: Injection, namespace: Metadata) -> bool:
    """Decide by the metadata alone about a Pod that cannot be read."""
    try:
        bare = msgspec.convert({"metadata": pod.get("metadata") or {}}, Pod)
    except msgspec.ValidationError:
        return True
    return decide(bare, namespace, injection.replacement, injection.defaults.inject).injects


def _refuse(request: AdmissionRequest, code: int, reason: str, message: str) -> dict[str, Any]:
    return {"uid": request.uid, "allowed": False, "status": {"code": code, "reason": reason, "message": message[:1000]}}


def review_entry(request: AdmissionRequest) -> dict[str, Any]:
    """Return the response for a configuration entry or peering document; rejected if it could never be valid."""
    if text := _document_problems(request.object):
        return _refuse(request, 422, "Invalid", text)
    return {"uid": request.uid, "allowed": True}


class _LenientNames(Names):
    """Assumes mirrored namespaces and all rights; a document's condition says where the cluster has less."""

    in_kubernetes = True

    def namespace(self, namespace: str) -> str:
        return stored(namespace)

    def is_mirrored(self, namespace: str) -> bool:
        return True

    def owns(self, namespace: str, service: str) -> bool:
        return True


def _document_problems(document: dict[str, Any]) -> str:
    if document.get("kind") in PEERING_KINDS:
        try:
            parse_request(msgspec.convert(document, Resource))
        except (PeeringError, msgspec.ValidationError) as error:
            return str(error)
        return ""
    problems = (problem for problem in translate([document], _LenientNames()).problems if problem.refused)
    return "; ".join(f"{problem.field} {problem.reason}".strip() for problem in problems)


class WebhookServer:
    """Serves the webhooks and the readiness endpoint."""

    def __init__(self, context: ControllerContext) -> None:
        self._context = context
        self._runner: web.AppRunner | None = None

    async def start(self, host: str, port: int, tls: ssl.SSLContext) -> None:
        """Listen. Raises OSError."""
        app = web.Application(client_max_size=MAX_REVIEW_BYTES)
        app.router.add_post("/inject", self._inject)
        app.router.add_post("/judge", self._validate)
        app.router.add_get("/ready", self._serve_readiness)
        self._runner = web.AppRunner(app, access_log=None)
        await self._runner.setup()
        await web.TCPSite(self._runner, host, port, ssl_context=tls).start()

    async def stop(self) -> None:
        """Finish the requests in progress, and stop listening."""
        if self._runner is not None:
            await self._runner.cleanup()

    async def _inject(self, request: web.Request) -> web.Response:
        review = await _read_review(request)
        namespace = await self._read_namespace(review.namespace)
        ranges = [item for item in self._context.informers.limit_ranges if item.metadata.namespace == review.namespace]
        limits = tuple(limit for item in ranges for limit in item.spec.limits or ())
        injection = msgspec.structs.replace(self._context.injection, limit_ranges=limits)
        return await asyncio.to_thread(_respond, review, lambda _: review_pod(review, injection, namespace))

    async def _read_namespace(self, name: str) -> Metadata:
        """Return a namespace as it is now: it may have been created or labelled a moment before the Pod."""
        with contextlib.suppress(KubernetesError, TimeoutError, msgspec.ValidationError):
            async with asyncio.timeout(NAMESPACE_TIMEOUT):
                namespace = await self._context.api.get(join_path("/api/v1/namespaces", name))
                return msgspec.convert(namespace, Namespace).metadata
        return self._context.get_namespace(name)

    async def _validate(self, request: web.Request) -> web.Response:
        return await asyncio.to_thread(_respond, await _read_review(request), review_entry)

    async def _serve_readiness(self, request: web.Request) -> web.Response:
        return web.Response()


async def _read_review(request: web.Request) -> AdmissionRequest:
    """Decode in a thread, like the review itself: a large object is slow, and the lease has to be renewed meanwhile."""
    try:
        return (await asyncio.to_thread(msgspec.json.decode, await request.read(), type=AdmissionReview)).request
    except (msgspec.DecodeError, msgspec.ValidationError) as error:
        raise web.HTTPBadRequest(text=f"not an AdmissionReview: {error}") from None


def _respond(request: AdmissionRequest, review: _Reviewer) -> web.Response:
    body = {"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": review(request)}
    return web.Response(body=msgspec.json.encode(body), content_type="application/json")


def generate_authority() -> dict[str, str]:
    """Generate the CA by which the API server verifies the webhooks, as the data of a Secret."""
    pair = create_authority(time.time(), VALIDITY_DAYS, common_name=WEBHOOK_CA_NAME)
    return {CA: pair.certificate, CA_KEY: pair.key}


def load_certificate(context: ssl.SSLContext, stored: Mapping[str, str], namespace: str, service: str) -> None:
    """Give the TLS context of the webhooks at a Service a new certificate of the `stored` CA."""
    names = (f"{service}.{namespace}.svc", f"{service}.{namespace}")
    pair = issue_certificate(
        CertificateAndKey(stored[CA], stored[CA_KEY]),
        CertificateSpec("server", dns_names=names, days=VALIDITY_DAYS - 1),
        time.time(),
    )
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder, "pair.pem")
        file.touch(0o600)
        file.write_text(pair.certificate + pair.key)
        use_certificate(context, str(file))


class WebhookAuthority:
    """The webhooks' CA. It is restored where a replacement or a deletion has removed it; the Secret's is the one."""

    def __init__(self, context: ControllerContext, name: str, secret: Mapping[str, str]) -> None:
        """`name` is that of the Secret, the Service and the webhook configurations."""
        self._api, self._home, self._name, self._secret = context.api, context.home, name, secret
        self.tls = server_context()
        load_certificate(self.tls, secret, self._home, name)
        configuration = Informer(self._api, INJECTORS, WebhookConfiguration, fieldSelector=f"metadata.name={name}")
        context.reconciler.keep("watching the webhook configuration", configuration.run)
        job = context.reconciler.add_singleton(
            "registering the webhooks", self._restore, debounce=RESTORE_DELAY, resync=RESTORE_INTERVAL
        )
        job.trigger_on(configuration)

    async def _restore(self) -> None:
        async def provide() -> Mapping[str, str]:
            return self._secret

        secret = await ensure_secret(self._api, self._home, self._name, provide, (CA, CA_KEY))
        if secret[CA_KEY] != self._secret[CA_KEY]:  # Another replica has started while the Secret was missing.
            load_certificate(self.tls, secret, self._home, self._name)
        self._secret = secret
        await publish_authority(self._api, self._name, secret[CA])


async def publish_authority(api: KubernetesApi, configuration: str, authority: str) -> None:
    """Write the webhooks' CA to both webhook configurations. Raises KubernetesError."""
    bundle = base64.b64encode(authority.encode()).decode()
    for kind in ("mutating", "validating"):
        path = f"/apis/admissionregistration.k8s.io/v1/{kind}webhookconfigurations/{configuration}"
        webhooks = await api.get(path)
        if all(webhook["clientConfig"].get("caBundle") == bundle for webhook in webhooks["webhooks"]):
            continue
        for webhook in webhooks["webhooks"]:
            webhook["clientConfig"]["caBundle"] = bundle
        try:
            await api.replace(path, webhooks)
        except KubernetesError as error:
            if error.status != 409:  # Another replica does the same.
                raise
