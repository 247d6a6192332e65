"""Which address a host takes, and how its configuration file follows."""

import ipaddress
from pathlib import Path

import pytest

from agent.cli.commands.cluster.addresses import choose_first_address, follow_address
from agent.cli.commands.cluster.config_file import Settings, change_file, compose_file
from agent.cli.errors import CommandError
from agent.config.interfaces import InterfaceAddress


def host(text):
    """The addresses in `NAME=ADDRESS` pairs; the first interface has the default route."""
    pairs = [word.split("=") for word in f"{text} lo=127.0.0.1".split()]
    default = pairs[0][0]
    return [InterfaceAddress(name, ipaddress.ip_interface(ip), default=name == default) for name, ip in pairs]


@pytest.mark.parametrize(
    ("addresses", "expected"),
    [
        ("eth0=93.184.216.3 docker0=172.17.0.1 br-3f2a=172.18.0.1 virbr0=192.168.122.1", "93.184.216.3"),
        ("eth0=93.184.216.3 eth1=10.0.0.3 cni0=10.42.0.1 flannel.1=10.42.0.0", "10.0.0.3"),
        ("br-lan=192.168.1.1 docker0=172.17.0.1", "192.168.1.1"),
        ("eth0=2a01:4f8::2 eth0=fe80::1 docker0=172.17.0.1", "2a01:4f8::2"),
        ("eth0=fd00::2 eth0=10.0.0.2 eth0=169.254.0.9", "10.0.0.2"),
        ("", "127.0.0.1"),
    ],
)
def test_the_first_server_takes_an_address_that_other_hosts_reach(addresses, expected):
    assert choose_first_address(host(addresses)) == expected


@pytest.mark.parametrize("addresses", ["eth0=10.0.2.15 eth1=192.168.56.11", "eth0=2a01:4f8::2 eth0=2a01:4f8::77"])
def test_a_choice_of_addresses_is_left_to_the_operator(addresses):
    with pytest.raises(CommandError, match="-bind="):
        choose_first_address(host(addresses))


@pytest.mark.parametrize(
    ("addresses", "expected"),
    [
        ("eth0=10.0.0.9 eth1=10.0.0.2", "10.0.0.2"),
        ("eth0=93.184.216.3 eth1=10.0.0.9 docker0=172.17.0.1", "10.0.0.9"),
        ("eth0=93.184.216.3 docker0=172.17.0.1", ""),
        ("eth0=10.0.0.9 eth1=10.1.0.9", ""),
        ("eth0=fd00::2", ""),
    ],
)
def test_only_an_unambiguous_address_of_the_same_kind_succeeds_another(addresses, expected):
    assert follow_address("10.0.0.2", host(addresses)) == expected


def test_a_change_of_addresses_leaves_the_rest_of_the_file_alone():
    def compose(**changes):
        settings = Settings("a", "10.0.0.2", True, "dc1", "key", "secret", servers=("[fd00::1]:8301", "10.0.0.1:8301"))
        return compose_file(settings._replace(**changes), *map(Path, ("data", "ca", "key"))) + "# Mine: 10.0.0.2\n"

    changed = change_file(compose(), {"bind_addr": "10.0.0.9", "retry_join": ["10.0.0.7:8301"]})
    assert changed == compose(address="10.0.0.9", servers=("10.0.0.7:8301",))
    assert change_file("a = 1", {"advertise_addr": "::2"}) == 'a = 1\nadvertise_addr = "::2"\n'
