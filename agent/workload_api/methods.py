"""The five methods of the Workload API, for one connection."""

import asyncio
import contextlib
import struct
import time
from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import TypeVar

from agent.workload_api import messages
from agent.workload_api.attestation import LocalCaller
from agent.workload_api.identities import Entitlement, WorkloadIdentities
from mesh.spiffe.jwt_svids import InvalidSvid, check_audiences, validate_svid
from model.codec.protobuf import Message
from model.errors import AccessDenied, RpcError
from rpc.grpc.server import Call, Method, coroutine
from rpc.grpc.status import CallError, Code
from rpc.grpc.unary import call_error, decode_args, unary

TIMEOUT = 15.0
"""Seconds for which a call waits for the servers."""

T = TypeVar("T")


class WorkloadMethods:
    """All methods need a caller with an identity."""

    def __init__(self, identities: WorkloadIdentities, caller: LocalCaller) -> None:
        self._identities, self._caller = identities, caller

    def by_path(self) -> dict[str, Method]:
        """Return the methods. The service has no package."""
        methods = {
            "FetchX509SVID": coroutine(partial(self._stream, messages.X509_SVID_RESPONSE, _compose_svids)),
            "FetchX509Bundles": coroutine(partial(self._stream, messages.X509_BUNDLES_RESPONSE, _compose_roots)),
            "FetchJWTBundles": coroutine(partial(self._stream, messages.JWT_BUNDLES_RESPONSE, _compose_key_sets)),
            "FetchJWTSVID": unary(messages.JWT_SVID_REQUEST, messages.JWT_SVID_RESPONSE, self._fetch_jwts),
            "ValidateJWTSVID": coroutine(self._validate),
        }
        return {f"/SpiffeWorkloadAPI/{name}": method for name, method in methods.items()}

    async def _stream(self, message: Message[T], compose: Callable[[Entitlement], T], _: bytes, call: Call) -> None:
        sent, changes = None, self._identities.changes
        while True:
            async with _reporting_errors():
                response = compose(await self._identities.find(self._caller))
            if response != sent:
                call.send(message.encode(sent := response))
            await changes.wait()
            await call.drain()

    async def _fetch_jwts(self, request: messages.JwtSvidRequest, call: Call) -> messages.JwtSvidResponse:
        async with _reporting_errors():
            entitlement = await self._identities.find(self._caller)
            check_audiences(audiences := tuple(dict.fromkeys(request.audience or ())))
            svids = [
                messages.JwtSvid(svid.spiffe_id, await credentials.fetch_jwt(audiences), svid.hint)
                for svid, credentials in entitlement.identities
                if request.spiffe_id in ("", svid.spiffe_id)
            ]
        if not svids:
            raise CallError(Code.PERMISSION_DENIED, f"spiffe_id: that is no identity of {self._caller}")
        return messages.JwtSvidResponse(svids)

    async def _validate(self, data: bytes, call: Call) -> None:
        async with _reporting_errors():
            entitlement = await self._identities.find(self._caller)
            call.send(await asyncio.to_thread(_validate_request, data, entitlement))


@contextlib.asynccontextmanager
async def _reporting_errors() -> AsyncIterator[None]:
    """Limit the time of a block, and give its errors the standard's codes."""
    try:
        async with asyncio.timeout(TIMEOUT):
            yield
    except TimeoutError:
        raise CallError(Code.UNAVAILABLE, "the servers do not respond") from None
    except InvalidSvid as error:
        raise CallError(Code.INVALID_ARGUMENT, str(error)) from None
    except AccessDenied as error:
        raise CallError(Code.PERMISSION_DENIED, f"the token of the registration is refused: {error}") from None
    except RpcError as error:
        raise call_error(error, Code.UNAVAILABLE) from None


def _validate_request(data: bytes, entitlement: Entitlement) -> bytes:
    request = decode_args(messages.VALIDATION_REQUEST, data)
    if not request.audience or not request.svid:
        raise InvalidSvid("audience and svid are required")
    bundles = {item.bundle.trust_domain: item.bundle for item in (entitlement.own, *entitlement.federated)}
    claims = validate_svid(request.svid, request.audience, bundles, time.time())
    try:
        return messages.VALIDATION_RESPONSE.encode(messages.ValidationResponse(claims["sub"], claims))
    except (RecursionError, OverflowError, struct.error):
        raise InvalidSvid("a claim is too deep or too large") from None


def _compose_svids(entitlement: Entitlement) -> messages.X509SvidResponse:
    svids = [svid._replace(bundle=entitlement.own.roots) for svid, _ in entitlement.identities]
    return messages.X509SvidResponse(svids, {item.id: item.roots for item in entitlement.federated if item.roots})


def _compose_roots(entitlement: Entitlement) -> messages.BundlesResponse:
    bundles = entitlement.own, *entitlement.federated
    return messages.BundlesResponse({item.id: item.roots for item in bundles if item.roots})


def _compose_key_sets(entitlement: Entitlement) -> messages.BundlesResponse:
    bundles = entitlement.own, *(item for item in entitlement.federated if item.bundle.jwt_keys)
    return messages.BundlesResponse({item.id: item.key_set for item in bundles})
