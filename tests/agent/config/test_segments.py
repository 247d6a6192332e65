"""The keys `gossip`, `segment` and `segments`."""

import re

import pytest

from agent.config.load import load_config
from agent.config.settings import ConfigError
from gossip.options import SegmentOptions


def load(*texts):
    return load_config(["-dev", *(f"-hcl={text}" for text in texts)])


def test_segments_of_several_files_default_to_the_agents_addresses():
    config, warnings = load(
        'advertise_addr = "10.0.0.1" segments = [{ name = "a", port = 8303 }]',
        'segments { name = "b" port = 8303 bind = "10.1.0.1" rpc_listener = true }',
        'segments = [{ Name = "c", Port = 8304, Bind = "10.2.0.1", Advertise = "192.0.2.1" }]',
    )
    assert config.gossip.segments == (
        SegmentOptions("a", "127.0.0.1", "10.0.0.1", 8303),
        SegmentOptions("b", "10.1.0.1", "10.1.0.1", 8303, rpc_listener=True),
        SegmentOptions("c", "10.2.0.1", "192.0.2.1", 8304),
    )
    assert warnings == ["the clients of the segment 'c' cannot call this server at 10.2.0.1: set rpc_listener"]


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("gossip = false", "only be used on a client"),
        ('segment = "a"', "only be set on a client"),
        ('server = false gossip = false segment = "a"', "a segment is a gossip pool"),
        ('server = false segment = "_all"', "cannot be _all"),
        ('server = false segments { name = "a" port = 1 }', "only be set on a server"),
        ('segments { name = "a" }', "segments[0].port"),
        ('segments { name = "a" port = 65536 }', "segments[0].port"),
        ('segments { name = "a" port = 8301 }', "used by ports.serf_lan"),
        (f'segments {{ name = "{"a" * 65}" port = 1 }}', "segments[0].name"),
        ('segments { name = "a" port = 1 rpc_listener = true }', "differs from bind_addr"),
        ('segments { name = "a" port = 1 advertise = "::" }', "segments[0].advertise"),
        ('segments { name = "a" port = 1 colour = 2 }', "colour"),
        ('segments { name = "a" port = 1 } segments { name = "a" port = 2 }', "already a segment"),
        ('segments { name = "a" port = 1 } segments { name = "b" port = 1 }', "used by the segment 'a'"),
        pytest.param("segments { port = 1 } " * 65, "the limit is 64", id="too many"),
    ],
)
def test_invalid_settings_are_rejected(text, reason):
    with pytest.raises(ConfigError, match=re.escape(reason)):
        load(text)
