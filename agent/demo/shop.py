"""The services that keep calling each other after the tour, so that the UI has traffic to show."""

from typing import Any

from agent.demo.traffic import UPSTREAM_PORT, Demo, make_faulty_store
from model.kinds import EntryKind

_UPSTREAMS = {
    "store": (),
    "payments": (),
    "cart": (),
    "checkout": ("cart", "payments", "api"),
    "shop": ("store", "cart", "checkout"),
}
_OPTIONS = {
    "payments": ("--delay=0.04",),
    "cart": ("--delay=0.008",),
    "checkout": ("--delay=0.005",),
}
_RATES = {"store": 8, "cart": 4, "checkout": 2}
"""The requests a second that `shop` sends."""


async def start_shop(demo: Demo, has_envoy: bool) -> None:
    """Start the services and their proxies. With Envoy, the tour has started `store` and the proxy of `shop`.

    The faulty service is `store`, since the failures of the tour stay in its statistics. Only Envoy sees requests, so
    without it the fault is an instance that is down.
    """
    fault = "fails 30 % of its requests" if has_envoy else "has an instance that is down"
    demo.screen.step(f"A shop keeps calling its services, and store {fault}")
    if has_envoy:
        demo.api("PUT", "/v1/config", make_faulty_store(500, 30))
    else:
        check = {"TCP": "127.0.0.1:1", "Interval": "2s"}
        demo.api("PUT", "/v1/agent/service/register", {"Name": "store", "ID": "store-2", "Port": 1, "Check": check})
    names = [name for name in _UPSTREAMS if not (has_envoy and name == "store")]
    free_ports = iter(demo.free_ports(sum(2 + len(_UPSTREAMS[name]) for name in names)))
    for name in names:
        if name == "shop":  # It comes last, and its calls must not fail on services that are still starting.
            await _wait_for(demo, names[:-1])
        if has_envoy:
            demo.api("PUT", "/v1/config", {"Kind": EntryKind.SERVICE_DEFAULTS, "Name": name, "Protocol": "http"})
        port, upstreams = next(free_ports), {upstream: next(free_ports) for upstream in _UPSTREAMS[name]}
        if has_envoy and name == "shop":
            upstreams["store"] = UPSTREAM_PORT
        _start_service(demo, name, port, upstreams)
        if not has_envoy:
            demo.lictor(f"{name}-proxy", "connect", "proxy", f"-http-addr={demo.address}", f"-sidecar-for={name}")
        elif name != "shop":
            demo.start_envoy(name, next(free_ports))
    await _wait_for(demo, ["shop"])
    for name, called in _UPSTREAMS.items():
        if called:
            demo.screen.fact(f"{name} calls {', '.join(called)}")
    demo.screen.good(f"see the calls in the UI, or with: lictor stat -http-addr={demo.address}")


async def _wait_for(demo: Demo, names: list[str]) -> None:
    for name in names:
        for path in (f"/v1/health/service/{name}?passing", f"/v1/health/connect/{name}?passing"):
            await demo.until(f"{name} and its proxy to pass their checks", lambda path=path: demo.api("GET", path))


def _start_service(demo: Demo, name: str, port: int, upstreams: dict[str, int]) -> None:
    options = list(_OPTIONS.get(name, ()))
    for upstream, local_port in upstreams.items():
        url = f"http://127.0.0.1:{local_port}/"
        options += ("--load", url, str(_RATES[upstream])) if name == "shop" else ("--upstream", url)
    demo.start_service(name, port, *options)
    check = {"HTTP": f"http://127.0.0.1:{port}/health", "Interval": "2s", "Timeout": "2s"}
    bindings: list[dict[str, Any]] = [
        {"DestinationName": upstream, "LocalBindPort": local_port} for upstream, local_port in upstreams.items()
    ]
    demo.register({"Name": name, "Port": port, "Check": check}, {"Upstreams": bindings})
