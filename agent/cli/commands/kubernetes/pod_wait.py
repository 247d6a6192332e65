"""`kubernetes await-proxy`: holds a Pod back until its proxies are running. Every Pod pays for its imports."""

import time

from agent.cli.flags import Flags
from http_client.blocking import send
from http_client.request import Request
from http_client.response import ExchangeError

READY_PORT = 21000


def await_proxy(flags: Flags) -> int:
    """Wait until the proxy with this number and all lower-numbered ones are running.

    There is no timeout: a Pod that started without its proxy would have no network, yet replace working Pods.
    """
    for number in range(flags["number"] + 1):
        while not any(_is_ready(f"{host}:{READY_PORT + number}") for host in ("127.0.0.1", "[::1]")):
            time.sleep(0.1)
    return 0


def _is_ready(address: str) -> bool:
    try:
        with send(Request("GET", f"http://{address}/ready"), 2) as response:
            return response.status == 200
    except ExchangeError:
        return False
