"""Routers between the hosts of a `Network`, with nftables: masquerading, and a load balancer."""

import socket
import struct
import subprocess

PRIVATE = "192.168.77"
_NETLINK_NETFILTER, _DELETE_CONNECTIONS, _REQUEST_WITH_ACK = 12, 0x102, 5


def _run(host, script, rules):
    with host.inside():
        subprocess.run(["sh", "-ec", script], check=True)
        subprocess.run([host.network.nft, "-f", "-"], input=rules, text=True, check=True)


def _make_router(router, rules=""):
    _run(
        router,
        "cd /proc/sys/net/ipv4; echo 1 >ip_forward; echo 0 | tee conf/*/send_redirects >/dev/null",
        "add table ip nat\n"
        "add chain ip nat outgoing { type nat hook postrouting priority 100; masquerade random; }\n" + rules,
    )


def hide_behind(router, hosts):
    """Give hosts private addresses, masqueraded by a router. They drop all that they have not asked for.

    The router drops the packets of unknown connections, too, without a reset.
    """
    _make_router(router)
    unknown = "ct state new,invalid tcp flags & syn == 0 drop"
    _run(
        router,
        f"ip address add {PRIVATE}.1/24 dev eth0",
        f"add chain ip nat filter {{ type filter hook prerouting priority -150; {unknown}; }}\n",
    )
    for number, host in enumerate(hosts, 2):
        host.address = f"{PRIVATE}.{number}"
        _run(
            host,
            f"ip address flush eth0; ip address add {host.address}/24 dev eth0; ip route add default via {PRIVATE}.1",
            "add table inet closed\nadd chain inet closed incoming "
            "{ type filter hook input priority 0; policy drop; iif lo accept; ct state established accept; }\n",
        )


def balance(router, port, servers):
    """Forward a port of a router to the servers' RPC ports in turn, without checking their health."""
    targets = ", ".join(f"{number} : {server.address}" for number, server in enumerate(servers))
    rule = f"tcp dport {port} dnat to numgen inc mod {len(servers)} map {{ {targets} }} : 8300"
    _make_router(router, f"add chain ip nat incoming {{ type nat hook prerouting priority -100; {rule}; }}\n")


def forget_connections(router):
    """Flush the router's table of connections."""
    with router.inside(), socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_NETFILTER) as link:
        link.send(struct.pack("IHHII4x", 20, _DELETE_CONNECTIONS, _REQUEST_WITH_ACK, 1, 0))
        assert struct.unpack_from("i", link.recv(4096), 16) == (0,)
