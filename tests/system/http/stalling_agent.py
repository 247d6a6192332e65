"""`lictor` with a route that stalls the event loop, and one that lists what the watchdog has reported."""

import sys
import time

from agent.cli.main import main
from agent.http.api import TAGS
from agent.http.routing import ApiRequest, route
from eventloop.watchdog import WATCHDOG, Stall

STALL, REPORTS = "/v1/test/stall", "/v1/test/stalls"


def add_routes() -> None:
    TAGS[__name__] = "test"
    reports: list[Stall] = []
    WATCHDOG.listeners.append(reports.append)

    @route("PUT", STALL)
    async def stall(request: ApiRequest) -> bool:
        end = time.thread_time() + int(request.param("ms")) / 1000
        while time.thread_time() < end:
            pass
        return True

    @route("DELETE", REPORTS)
    async def take_reports(request: ApiRequest) -> list[list[object]]:
        taken, reports[:] = [list(report) for report in reports], []
        return taken


if __name__ == "__main__":
    add_routes()
    sys.exit(main())
