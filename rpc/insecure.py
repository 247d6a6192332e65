"""The one call that a client agent makes before it has a certificate: byte 07, TLS, and no other byte."""

import asyncio
import itertools
import ssl
from typing import Any

from model.codec.wire import Wire, WireError
from model.errors import classify
from model.methods import METHODS
from rpc.dial import Dialer
from rpc.messages import OutOfData, ValueReader, decode_reply, encode_request
from rpc.streams import send

MAX_REPLY = 4 << 20
_sequence = itertools.count(1)


async def call_insecure(
    dialer: Dialer, address: str, context: ssl.SSLContext, method: str, args: Wire, seconds: float
) -> Any:
    """Call a method of the server at `host:port` without presenting a certificate.

    Raises RpcError when it refuses, ConnectionError when it is unreachable, not trusted or its reply is invalid.
    """
    reader, writer = await dialer.dial_insecure(address, context, seconds)
    values = ValueReader(MAX_REPLY)
    try:
        async with asyncio.timeout(seconds):
            send(writer, encode_request(next(_sequence), method, args))
            header, body = await _read_value(reader, values), await _read_value(reader, values)
        if not isinstance(header, dict):
            raise ConnectionResetError(f"{address} responded with something that is not a header")
        if header.get("Error"):
            raise classify(str(header["Error"]))
        return decode_reply(METHODS[method].reply, body)
    except TimeoutError:
        raise ConnectionResetError(f"{address} did not respond to {method} in time") from None
    except WireError as error:
        raise ConnectionResetError(f"{address} sent an invalid response to {method}: {error}") from None
    finally:
        writer.close()


async def _read_value(reader: asyncio.StreamReader, values: ValueReader) -> Any:
    while True:
        try:
            return values.next_value()
        except OutOfData:
            data = await reader.read(65536)
        if not data:
            raise ConnectionResetError("EOF")
        values.feed(data)
