"""Servers that sign an agent's leaf certificates."""

import asyncio
import time
from typing import Any

from mesh.identity import certificates
from model.codec.wire import Wire
from model.errors import classify
from model.go.time import GoTime
from model.structs.connect import CARoot, IndexedCARoots, IssuedCert

DOMAIN = "11111111-2222-3333-4444-555555555555.consul"


class Servers:
    """An authority whose root changes when the test says so."""

    def __init__(self) -> None:
        self.calls: list[str] = []
        self.index = 7
        self.changed = asyncio.Event()
        self.refuses = ""
        self.silent = False
        self.account_uris: dict[str, str] = {}

    def rotate(self) -> None:
        self.index += 1
        self.changed.set()
        self.changed = asyncio.Event()

    async def call(self, method: str, args: Wire) -> Any:
        self.calls.append(method)
        if method == "ConnectCA.Sign":
            if self.silent:
                await asyncio.Event().wait()
            if self.refuses:
                raise classify(self.refuses)
            now = time.time_ns()
            return IssuedCert(
                account_uri=self.account_uris.get(args.token, ""),  # type: ignore[attr-defined]
                cert_pem="certificate",
                service_uri=certificates.load_request(args.csr)[1].uri,  # type: ignore[attr-defined]
                valid_after=GoTime.from_unix_nanoseconds(now),
                valid_before=GoTime.from_unix_nanoseconds(now + 3600 * 10**9),
                modify_index=100 + len(self.calls),
            )
        while args.min_query_index >= self.index:  # type: ignore[attr-defined]
            await self.changed.wait()
        roots = [CARoot(id=f"root-{index}", active=index == self.index) for index in range(7, self.index + 1)]
        return IndexedCARoots(index=self.index, active_root_id=f"root-{self.index}", roots=roots, trust_domain=DOMAIN)
