"""A client's first certificate."""

import asyncio

from agent.config.settings import Config
from agent.security import auto_encrypt
from model.structs.connect import IssuedCert, SignedResponse
from rpc.dial import Dialer


async def test_a_silent_server_does_not_keep_the_others_from_being_asked(monkeypatch):
    requests = []

    async def call(dialer, address, context, method, args, timeout):
        requests.append(args.csr)
        if address == "silent":
            await asyncio.Event().wait()
        if address == "stopped":
            raise ConnectionRefusedError
        return SignedResponse(issued_cert=IssuedCert(serial_number=address))

    monkeypatch.setattr(auto_encrypt, "call_insecure", call)
    monkeypatch.setattr(auto_encrypt, "HEDGE_DELAY", 0.01)
    servers = ["silent", "stopped", "running"]
    first = await auto_encrypt.request_first_certificate(Config(node_name="web"), Dialer(), str, lambda: servers)
    assert first.issued.serial_number == "running"
    assert len(set(requests)) == 1, "whichever server replies, its certificate must fit the key"
