"""What tags say about a server."""

import pytest

from gossip.consul import parse_server, server_tags
from gossip.core import Member, Status
from model.compat.log_formats import CURRENT_FORMAT

TAGS = server_tags("an-id", "dc1", "1.16.4", 8300, -1, False, 3)
V0_2_0 = {name: value for name, value in TAGS.items() if name != "ft_log"}


@pytest.mark.parametrize(
    ("tags", "log_format"),
    [
        (TAGS, CURRENT_FORMAT),
        ({**TAGS, "ft_log": "3"}, 3),
        (V0_2_0, 2),
        ({name: value for name, value in V0_2_0.items() if name != "ft_tp"}, 1),
        ({**V0_2_0, "build": "1.18.0:"}, 2),
    ],
)
def test_the_log_format_is_read_from_server_tags(tags: dict[str, str], log_format: int) -> None:
    info = parse_server(Member("s1", "127.0.0.1", 8301, tags, Status.ALIVE))
    assert info is not None and info.log_format == log_format
