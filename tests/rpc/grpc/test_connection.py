"""Callers that break HTTP/2's or gRPC's rules."""

from h2.events import ResponseReceived, TrailersReceived

from rpc.grpc.connection import MAX_MESSAGE, MAX_RESETS, Aborted, Connection, Message, Opened
from rpc.grpc.status import Code
from tests.rpc.grpc.connections import HEAD, connected


def test_messages_are_reassembled_from_any_fragments() -> None:
    client, server = connected()
    client.send_headers(1, HEAD)
    client.send_data(1, b"\0\0\0\0\x03abc\0\0\0\0\0\0\0\0")
    found = server.receive(client.data_to_send())
    assert isinstance(found[0], Opened)
    assert (found[0].method, found[0].metadata["x-consul-token"]) == ("/a.B/C", "t")
    assert found[1:] == [Message(1, b"abc"), Message(1, b"")]
    client.send_data(1, b"\0\x01z")
    assert server.receive(client.data_to_send()) == [Message(1, b"z")]


def test_an_oversized_or_compressed_message_ends_only_its_call() -> None:
    for prefix, code in ((b"\0" + (MAX_MESSAGE + 1).to_bytes(4, "big"), "8"), (b"\x01\0\0\0\x01z", "12")):
        client, server = connected()
        client.send_headers(1, HEAD)
        client.send_data(1, prefix)
        assert server.receive(client.data_to_send())[-1] == Aborted(1)
        heads = [dict(one.headers) for one in client.receive_data(server.output()) if isinstance(one, ResponseReceived)]
        assert heads[0][b"grpc-status"] == code.encode()
        assert not server.closed


def test_a_tail_is_not_fed_to_a_client_without_room_or_after_its_reset() -> None:
    client, server = connected()
    client.send_headers(1, HEAD)
    server.receive(client.data_to_send())
    server.send(1, b"a", bytes(10_000_000))
    assert not server.can_feed
    assert server.unsent(1) > 9_000_000
    client.reset_stream(1)
    server.receive(client.data_to_send())
    server.feed()
    assert not server.can_feed


def test_nothing_is_sent_on_a_finished_call() -> None:
    client, server = connected()
    client.send_headers(1, HEAD)
    client.reset_stream(1)
    assert server.receive(client.data_to_send())[-1] == Aborted(1)
    server.send(1, b"a")
    server.finish(1)
    assert not server.closed


def test_trailers_follow_data_blocked_by_flow_control() -> None:
    client, server = connected()
    client.send_headers(1, HEAD, end_stream=True)
    server.receive(client.data_to_send())
    server.send(1, b"x" * 100_000)
    server.finish(1, Code.ABORTED, "over")
    assert server.unsent(1) > 0
    events = client.receive_data(server.output())
    assert not any(isinstance(one, TrailersReceived) for one in events)
    client.increment_flow_control_window(200_000)
    client.increment_flow_control_window(200_000, 1)
    server.receive(client.data_to_send())
    trailers = [one for one in client.receive_data(server.output()) if isinstance(one, TrailersReceived)]
    assert dict(trailers[0].headers or [])[b"grpc-message"] == b"over"


def test_rapid_resets_close_the_connection() -> None:
    client, server = connected()
    for number in range(MAX_RESETS + 2):
        client.send_headers(2 * number + 1, HEAD)
        client.reset_stream(2 * number + 1)
        server.receive(client.data_to_send())
        if server.closed:
            break
    assert server.closed
    assert number == MAX_RESETS


def test_noise_closes_the_connection() -> None:
    server = Connection()
    server.receive(b"GET / HTTP/1.1\r\n\r\n")
    assert server.closed
