"""The eBPF programs for `connect()` and `getpeername()`. Pure. R6 holds their context, a struct bpf_sock_addr."""

import errno
import socket
import struct

from agent.balancer.assembler import R0, R1, R2, R3, R4, R6, R7, R8, R9, STACK, Place, Program
from agent.balancer.tables import ENDPOINT, IPV4, IPV6, MAPPED, MAPPED_PREFIX
from model.names import VIRTUAL_IPV6_PREFIX

SOCKET_STORAGE_SIZE = 2 * ENDPOINT.size
_DIALED, _CHOSEN = 0, ENDPOINT.size
"""The offsets of the two endpoints that are stored with a socket."""

_CONNECT4, _CONNECT6, _GETPEERNAME4, _GETPEERNAME6 = 10, 11, 29, 30
_MAP_LOOKUP, _RANDOM, _SK_STORAGE_GET, _NETNS_COOKIE, _SET_RETVAL = 1, 7, 107, 122, 187
_IP4, _IP6, _PORT, _TYPE, _SOCKET = 4, 8, 24, 32, 64
_KEY, _KEY_NUMBER = (STACK, -8), (STACK, -4)


def compose_programs(services: int, sockets: int, network: int) -> dict[int, bytes]:
    """Return the code for each attach type, given the descriptors of the maps and the cookie of a network namespace."""
    return {
        _GETPEERNAME4: _compose_getpeername(False, sockets),
        _GETPEERNAME6: _compose_getpeername(True, sockets),
        _CONNECT4: _compose_connect(False, services, sockets, network),
        _CONNECT6: _compose_connect(True, services, sockets, network),
    }


def _compose_connect(is_ipv6: bool, services: int, sockets: int, network: int) -> bytes:
    code = Program()
    code.set(R6, "=", R1)
    code.read(R2, (R6, _TYPE))
    code.jump_if(R2, "!=", socket.SOCK_STREAM, "pass")
    # A container in the cgroup has another loopback interface, and may have a transparent proxy of its own.
    code.call(_NETNS_COOKIE)
    code.set_wide(R2, network)
    code.jump_if(R0, "!=", R2, "pass")

    _classify(code, is_ipv6)
    code.copy(_KEY, (R6, _IP6 + 12 if is_ipv6 else _IP4))
    code.set_wide(R1, services, is_map=True)
    _look_up(code, otherwise="pass")
    code.set(R7, "=", R0)
    _pick_endpoint(code)

    _find_storage(code, sockets, creates=True, otherwise="rewrite")
    for field, offset in _list_fields(is_ipv6):
        code.copy((R0, _DIALED + offset), field)
    code.copy((R0, _CHOSEN), (R8, 0), ENDPOINT.size)
    code.label("rewrite")
    for field, offset in _list_fields(is_ipv6):
        code.copy(field, (R8, offset))
    code.label("pass")
    code.exit(1)

    code.label("refuse")
    code.set(R1, "=", -errno.ECONNREFUSED)
    code.call(_SET_RETVAL)
    code.exit(0)
    return code.assemble()


def _classify(code: Program, is_ipv6: bool) -> None:
    """Set R9 to the kind of the dialed address; pass IPv6 addresses that cannot be virtual."""
    if not is_ipv6:
        code.set(R9, "=", IPV4)
        return
    for kind, prefix in ((MAPPED, MAPPED_PREFIX), (IPV6, VIRTUAL_IPV6_PREFIX)):
        for position, word in enumerate(struct.unpack("<3I", prefix)):
            code.read(R2, (R6, _IP6 + 4 * position))
            code.set_wide(R3, word)
            code.jump_if(R2, "!=", R3, f"not {kind}")
        code.set(R9, "=", kind)
        code.jump("classified")
        code.label(f"not {kind}")
    code.jump("pass")
    code.label("classified")


def _pick_endpoint(code: Program) -> None:
    """Point R8 to an endpoint from the table in R7, for the kind in R9; refuse if there is none."""
    code.write(_KEY, R9)
    code.copy(_KEY_NUMBER, (R6, _PORT))
    code.set(R1, "=", R7)
    _look_up(code, otherwise="refuse")
    code.set(R8, "=", R0)
    _pick_choice(code, "has group")
    code.read(R2, (R8, 16))  # The port.
    code.jump_if(R2, "!=", 0, "has endpoint")
    _pick_choice(code, "has endpoint")


def _pick_choice(code: Program, label: str) -> None:
    """Move R8 from a range to a choice of one of its slots, and end with a label."""
    code.call(_RANDOM)
    code.read(R2, (R8, 4))  # The count of slots,
    code.set(R0, "%=", R2)
    code.read(R2, (R8, 0))  # the first one,
    code.set(R0, "+=", R2)
    code.write(_KEY_NUMBER, R0)
    code.copy(_KEY, (R8, 8))  # and their list.
    code.set(R1, "=", R7)
    _look_up(code, otherwise="refuse")
    code.read(R9, (R0, 0))  # The threshold.
    code.set(R8, "=", R0)
    code.set(R8, "+=", 4)
    code.call(_RANDOM)
    code.jump_if(R0, "<", R9, label)
    code.set(R8, "+=", ENDPOINT.size)
    code.label(label)


def _compose_getpeername(is_ipv6: bool, sockets: int) -> bytes:
    code = Program()
    code.set(R6, "=", R1)
    _find_storage(code, sockets, creates=False, otherwise="pass")
    for field, offset in _list_fields(is_ipv6):  # After a failure, a socket may have been connected elsewhere.
        code.read(R2, field)
        code.read(R3, (R0, _CHOSEN + offset))
        code.jump_if(R2, "!=", R3, "pass")
    for field, offset in _list_fields(is_ipv6):
        code.copy(field, (R0, _DIALED + offset))
    code.label("pass")
    code.exit(1)
    return code.assemble()


def _list_fields(is_ipv6: bool) -> list[tuple[Place, int]]:
    """Return the words of the context's address and port, each with its offset in an endpoint."""
    address = [((R6, _IP6 + offset), offset) for offset in (0, 4, 8, 12)] if is_ipv6 else [((R6, _IP4), 12)]
    return [*address, ((R6, _PORT), 16)]


def _look_up(code: Program, otherwise: str) -> None:
    """Point R0 to the value of the key on the stack, in the map in R1."""
    code.set(R2, "=", STACK)
    code.set(R2, "+=", _KEY[1])
    code.call(_MAP_LOOKUP)
    code.jump_if(R0, "==", 0, otherwise)


def _find_storage(code: Program, sockets: int, creates: bool, otherwise: str) -> None:
    """Point R0 to the socket's storage."""
    code.set_wide(R1, sockets, is_map=True)
    code.read(R2, (R6, _SOCKET), is_pointer=True)
    code.set(R3, "=", 0)
    code.set(R4, "=", creates)
    code.call(_SK_STORAGE_GET)
    code.jump_if(R0, "==", 0, otherwise)
