"""TCP connections over the simulated network, so that the real `Pool`, `Session` and `Listener` run on it."""

import asyncio
import contextlib
import itertools
from types import SimpleNamespace

from rpc.security import Security
from tests.system.simulation.virtual_time import PROCESS

BALANCER = "10.9.1.1:8300"
"""A load balancer that takes the servers in turn, whatever their health."""


class _End(asyncio.Transport):
    """One end of a connection, which belongs to the process that creates it."""

    def __init__(self, network, link):
        super().__init__()
        self._network, self._link, self._process = network, link, PROCESS.get()
        self._numbers, self._next, self._arrived = itertools.count(), 0, {}
        self._loop = asyncio.get_running_loop()
        self._is_closed = self.is_forgotten = False
        self.peer = None
        self.reader = asyncio.StreamReader()
        self.writer = asyncio.StreamWriter(self, asyncio.StreamReaderProtocol(self.reader), self.reader, self._loop)

    def write(self, data):
        if not self.is_forgotten:
            self._network.carry(self._link, self.peer.arrive, next(self._numbers), data)

    def arrive(self, number, data):
        if not self._process.is_alive and data:
            self.write(b"")  # Its kernel resets the connection.
        self._arrived[number] = data
        while self._next in self._arrived:
            self._loop.call_soon(self._deliver, self._arrived.pop(self._next), context=self._process.context)
            self._next += 1

    def _deliver(self, data):
        if not self._is_closed:
            self.reader.feed_data(data) if data else self.close()

    def close(self):
        if not self._is_closed:
            self._is_closed = True
            with contextlib.suppress(RuntimeError):
                self.reader.feed_eof()
            self.write(b"")

    abort = close

    def is_closing(self):
        return self._is_closed

    def get_write_buffer_size(self):
        return 0


class SimulatedDialer:
    """See `rpc.dial.Dialer`."""

    def __init__(self, machine):
        self._machine, self._ends, self.security = machine, [], Security()
        self._turns = itertools.cycle(machine.datacenter.servers)

    async def dial(self, address, first, seconds):
        datacenter = self._machine.datacenter
        receiver = next(self._turns) if address == BALANCER else datacenter.servers_by_address[address]
        link = self._machine.name, receiver.name
        near = _End(datacenter.network, link)

        async def accept():
            far = near.peer = _End(datacenter.network, link[::-1])
            far.peer = near
            connection = SimpleNamespace(client=link[0], tls=None, on_close=lambda: None)
            receiver.server.listener._on_protocol(connection, first[0], far.reader, far.writer)

        try:
            async with asyncio.timeout(seconds):
                await datacenter.network.call(*link, accept, is_read=True)
        except OSError as error:
            raise ConnectionRefusedError(str(error)) from None
        self._ends.append(near)
        return near.reader, near.writer

    def forget_connections(self):
        """Drop all further data of the current connections, as a NAT does that has lost its table."""
        while self._ends:
            end = self._ends.pop()
            end.is_forgotten = end.peer.is_forgotten = True
