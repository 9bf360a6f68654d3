"""Closes the executor's sockets in the forked child of a function.

Such a child, as in a process pool, can outlive the executor. It would keep the next executor from
binding its ports, receive that one's messages, and hide the death from the committer.
"""

import ctypes
import os
import socket
from typing import Any, Callable, Collection, Dict, Set

_ADDRESS_BYTES = 128
# Python's own socket objects would change the blocking mode, which the parent shares.
_libc = ctypes.CDLL(None)


class InheritedSockets:
    """The sockets that functions have opened themselves stay open."""

    def __init__(self, to_committer: Collection[int]) -> None:
        self._to_committer = to_committer
        self._ports: Set[int] = set()

    def noting_ports(self, bind: Callable[..., None]) -> Callable[..., None]:
        """Wrap the library's constructor, which binds the last port before any function is loaded."""

        def bind_and_note(*given: Any, **named: Any) -> None:
            bind(*given, **named)
            self._ports = self._ports or {port for fd, port in _ports().items() if _is_listening(fd)}

        return bind_and_note

    def closing_in_child(self, fork: Callable[[], int]) -> Callable[[], int]:
        """Wrap ``os.fork``."""

        def fork_and_close() -> int:
            pid = fork()
            if pid == 0:
                self._close()
            return pid

        return fork_and_close

    def _close(self) -> None:
        # An accepted connection has the port of its listener.
        own = [fd for fd, port in _ports().items() if port in self._ports]
        # The numbers stay taken, because the objects that have them may close them later.
        nothing = os.open(os.devnull, os.O_RDWR)
        for fd in (*own, *self._to_committer):
            os.dup2(nothing, fd, inheritable=False)
        os.close(nothing)
        # The child's own children have none of these sockets.
        self._to_committer = ()
        self._ports = set()


def _ports() -> Dict[int, int]:
    """Give the local port of each Internet socket of this process, by its file descriptor."""
    address = ctypes.create_string_buffer(_ADDRESS_BYTES)
    family = ctypes.c_ushort.from_buffer(address)
    ports = {}
    for fd in map(int, os.listdir("/proc/self/fd")):
        is_socket = _libc.getsockname(fd, address, ctypes.byref(ctypes.c_uint(_ADDRESS_BYTES))) == 0
        if is_socket and family.value in (socket.AF_INET, socket.AF_INET6):
            ports[fd] = int.from_bytes(address.raw[2:4], "big")
    return ports


def _is_listening(fd: int) -> bool:
    flag = ctypes.c_int()
    size = ctypes.c_uint(ctypes.sizeof(flag))
    _libc.getsockopt(fd, socket.SOL_SOCKET, socket.SO_ACCEPTCONN, ctypes.byref(flag), ctypes.byref(size))
    return bool(flag.value)
