"""The connections of a proxy to its agent or servers, which a test can break."""

import asyncio
import contextlib
import functools

from tests.support.process import free_ports


class Link:
    """Relays from `port` of each host to `target` of the same host. `state` is "up", "reset" or "silent"."""

    def __init__(self, hosts, target):
        self._hosts, self._target, self._loop = hosts, target, asyncio.get_running_loop()
        self.port, self.state = free_ports(1)[0], "up"
        self._servers, self._writers = [], {}

    async def start(self):
        for host in self._hosts:
            self._servers.append(await asyncio.start_server(functools.partial(self._relay, host), host, self.port))

    def list_hosts(self):
        """Return the hosts to which the proxy is connected."""
        return sorted(set(self._writers.copy().values()))

    def set_state(self, state):
        """May be called from any thread. Connections that have lost data end with the silence."""
        self.state = state
        if state != "silent":
            self._loop.call_soon_threadsafe(self._abort)

    def close(self):
        for server in self._servers:
            server.close()
        self._abort()

    def _abort(self):
        for writer in self._writers:
            writer.transport.abort()
        self._writers.clear()

    async def _relay(self, host, reader, writer):
        self._writers[writer] = host
        if self.state == "silent":
            return
        if self.state == "up":
            with contextlib.suppress(OSError):
                far_reader, far_writer = await asyncio.open_connection(host, self._target)
                self._writers[far_writer] = host
                await asyncio.gather(self._copy(reader, far_writer), self._copy(far_reader, writer))
                return
        self._end(writer)

    async def _copy(self, reader, writer):
        with contextlib.suppress(OSError):
            while data := await reader.read(65536):
                if self.state == "up" and not writer.is_closing():
                    writer.write(data)
        if self.state != "silent":
            self._end(writer)

    def _end(self, writer):
        self._writers.pop(writer, None)
        writer.close()
