"""Sends the recorded requests to a server, and reports where its responses differ."""

import base64
import json
import queue
import re
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import grpc
from dnslib import DNSRecord

from tests.system.conformance.dataplane.messages import METHODS, decode, encode

FOLDER = Path(__file__).parent
QUIET = 1.0
"""Seconds to listen on a stream that was recorded as silent."""
LONG = 60.0
"""Seconds to wait for a recorded message."""
_ADS = "envoy.service.discovery.v3.AggregatedDiscoveryService/DeltaAggregatedResources"
_PROTOCOLS = {"PROTOCOL_TCP": 1, "PROTOCOL_UDP": 2}
_FEATURES = ("", "WATCH_SERVERS", "EDGE_CERTIFICATE_MANAGEMENT", "ENVOY_BOOTSTRAP_CONFIGURATION", "FIPS")
_SAME = (
    (r"-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----\n?", "CERTIFICATE"),
    (r"(?<![\w-])(?!11111111|aaaaaaaa|acce5500|5ec2e700|00000000)[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", "UUID"),
    (r"\b(?:[0-9a-f]{2}:){15,}[0-9a-f]{2}\b", "KEY"),
    (r"(hostmaster\.\S+) \d+", r"\1 SERIAL"),
    (r"\b10\.0\.1\.\d+", "10.0.1.N"),  # A random subset.
)
_IGNORED = ("(unknown fields)", "nonce", "serial_number", "system_version_info", "version")
Case = dict[str, Any]
Act = Callable[[list[Any]], None]


def load(name: str) -> Any:
    """Return a file of this folder."""
    return json.loads((FOLDER / name).read_text())


def plain(data: Any, key: str = "") -> Any:
    """Return a response without the parts that vary between servers."""
    if isinstance(data, dict):
        if key == "responses" and "msg" in data:
            return _plain_dns(data["msg"])
        if (older := data.get("(unknown fields)")) is not None:  # The newest .proto lacks them.
            data = {**data, "kind": older.get("1", 0), "node_id": older.get("7", "")}
        fields = {name: plain(value, name) for name, value in data.items() if name not in _IGNORED}
        return {name: value for name, value in fields.items() if value not in ("", [], 0)}
    if isinstance(data, list):
        items = [plain(item, key) for item in data]
        return items if key == "responses" else sorted(items, key=str)
    if not isinstance(data, str):
        return _FEATURES[data] if key == "feature_name" else data
    if key == "address":
        return "ADDRESS"
    if key == "rotated_out_at" and not data.startswith("0001-"):
        return "TIME"
    if key == "access_logs":
        return json.loads(data)
    for pattern, name in _SAME:
        data = re.sub(pattern, name, data, flags=re.DOTALL)
    return data.removeprefix("DATAPLANE_FEATURES_")


def _plain_dns(message: str) -> Any:
    found = DNSRecord.parse(base64.b64decode(message))
    sections = [sorted({plain(str(row)) for row in rows}) for rows in (found.rr, found.auth, found.ar)]
    return [found.header.rcode, found.header.aa, found.header.ra, len(found.rr), *sections]


def differences(recorded: Any, now: Any, path: str = "") -> Iterator[str]:
    """Report where two normalized responses differ."""
    if isinstance(recorded, dict) and isinstance(now, dict):
        for key in sorted({*recorded, *now}):
            yield from differences(recorded.get(key), now.get(key), f"{path}.{key}")
    elif isinstance(recorded, list) and isinstance(now, list) and len(recorded) == len(now):
        for number, (one, other) in enumerate(zip(recorded, now, strict=True)):
            yield from differences(one, other, f"{path}[{number}]")
    elif recorded != now:
        yield f"{path[1:]}: {json.dumps(recorded)[:300]} is {json.dumps(now)[:300]}"


class Replay:
    """Replays cases in order, and remembers the secret of the last login."""

    def __init__(self, target: str, act: Act) -> None:
        self._channel = grpc.insecure_channel(target)
        self._act = act
        self._login = ""

    def close(self) -> None:
        """End the connection."""
        self._channel.close()

    def run(self, case: Case) -> list[str]:
        """Report where the server's responses differ from the recording."""
        for call in case.get("before", ()):
            self._act(call)
        now = self._ask(json.loads(json.dumps(case).replace('"$login"', json.dumps(self._login))))
        if case["method"].endswith("/Login") and now["responses"]:
            self._login = now["responses"][0]["token"]["secret_id"]
        recorded = {"responses": case["responses"], "status": case["status"]}
        return list(differences(plain(_names(recorded)), plain(now)))

    def _ask(self, case: Case) -> Case:
        method = case["method"]
        if method == _ADS:
            discovery = _discovery()
            requests = [discovery.encode(request) for request in case["requests"]]
            read = discovery.decode
        else:
            asked, answered = METHODS[method]
            requests = [encode(asked, _request(request)) for request in case["requests"]]

            def read(data: bytes) -> Any:
                return decode(answered, data)

        outgoing: queue.Queue[bytes | None] = queue.Queue()
        for request in requests:
            outgoing.put(request)
        if method != _ADS:
            outgoing.put(None)
        call = self._channel.stream_stream(f"/{method}", None, None)(
            iter(outgoing.get, None), metadata=tuple(case["metadata"].items())
        )
        incoming: queue.Queue[Any] = queue.Queue()
        threading.Thread(target=_listen, args=(call, read, incoming), daemon=True).start()
        responses: list[Any] = []
        for expected in [*case["responses"], None]:
            if expected is not None and "(then)" in expected:
                self._act(expected["(then)"])
                responses.append(expected)
                continue
            try:
                response = incoming.get(timeout=LONG if expected is not None or case["status"] is not None else QUIET)
            except queue.Empty:
                break
            if response is None:
                return {"responses": responses, "status": _status(call)}
            responses.append(response)
        call.cancel()
        return {"responses": responses, "status": None}


def _listen(call: Any, read: Callable[[bytes], Any], incoming: "queue.Queue[Any]") -> None:
    try:
        for message in call:
            incoming.put(read(message))
    except grpc.RpcError:
        pass
    incoming.put(None)


def _status(call: Any) -> Any:
    code = call.code()
    return {"code": code.name, "number": code.value[0], "message": call.details() or ""}


def _request(data: Case) -> Case:
    """Return a recorded request with numbers where the recording has an enumeration's names."""
    data = {name: value for name, value in data.items() if name != "meta"}
    return {**data, "protocol": _PROTOCOLS.get(data["protocol"], 0)} if "protocol" in data else data


def _names(recorded: Case) -> Case:
    """Return recorded answers of ADS with nothing but the names of resources."""
    for response in recorded["responses"]:
        if "resources" in response:
            response["resources"] = [resource["name"] for resource in response["resources"]]
    return recorded


class _Discovery:
    """Envoy's messages."""

    def __init__(self) -> None:
        from envoy.service.discovery.v3 import discovery_pb2
        from google.protobuf import json_format

        self._messages, self._json = discovery_pb2, json_format

    def encode(self, data: Case) -> bytes:
        """Return a request's bytes."""
        encoded: bytes = self._json.ParseDict(data, self._messages.DeltaDiscoveryRequest()).SerializeToString()
        return encoded

    def decode(self, data: bytes) -> Case:
        """Return the kind and the names of the resources of a response."""
        found = self._messages.DeltaDiscoveryResponse.FromString(data)
        return {
            "resources": [resource.name for resource in found.resources],
            "type_url": found.type_url,
            "removed_resources": list(found.removed_resources),
        }


def _discovery() -> _Discovery:
    return _Discovery()
