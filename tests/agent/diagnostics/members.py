"""Members of a gossip pool, as diagnostics see them."""

from gossip.consul import client_tags, server_tags
from gossip.core import Member, Status


def server(number: int, expect: int = 3, status: Status = Status.ALIVE, port: int = 8301) -> Member:
    tags = server_tags(f"id{number}", "dc1", "1.16.4", 8300, 8302, False, expect)
    return Member(f"s{number}", f"10.0.0.{number}", port, tags, status)


CLIENT = Member("c", "10.0.0.9", 8301, client_tags("id9", "dc1", "1.16.4"), Status.ALIVE)
