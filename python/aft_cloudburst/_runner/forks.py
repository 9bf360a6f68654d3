"""Keeps the executor's sockets from the children that functions fork.

Such a child, as in a process pool, can outlive the executor. With its sockets, it would hide the death
from the sidecar, and keep the next executor from binding its addresses.
"""

import ctypes
import os
import socket
import sys
from typing import Callable, List, Union

_ADDRESS_BYTES = 128
# Python's own socket objects could change the blocking mode of a function's socket.
_libc = ctypes.CDLL(None)


def at_fork(
    before: Callable[[], None] = lambda: None, in_child: Callable[[], None] = lambda: None
) -> None:
    """Call these at each ``os.fork``."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(before=before, after_in_child=in_child)  # novermin
        return
    # Python 3.6 has no such hook.
    fork = os.fork

    def fork_with_hooks() -> int:
        before()
        pid = fork()
        if pid == 0:
            in_child()
        return pid

    os.fork = fork_with_hooks


def keep_from_children(descriptors: List[int]) -> None:
    """Release these file descriptors in each child."""
    at_fork(in_child=lambda: release(descriptors))


def release(descriptors: List[int]) -> None:
    """Let go of files, and empty the list. The numbers stay taken, since their owners may close them."""
    with open(os.devnull) as nothing:
        while descriptors:
            os.dup2(nothing.fileno(), descriptors.pop(), inheritable=False)


def listeners_at(address: Union[str, int]) -> List[int]:
    """Find the file descriptors that listen at a path or a port. ZeroMQ does not tell them."""
    descriptors = map(int, os.listdir("/proc/self/fd"))
    return [
        descriptor
        for descriptor in descriptors
        if _is_listening(descriptor) and _address_of(descriptor) == address
    ]


def _is_listening(descriptor: int) -> bool:
    flag = ctypes.c_int()
    size = ctypes.c_uint(ctypes.sizeof(flag))
    option = socket.SOL_SOCKET, socket.SO_ACCEPTCONN
    _libc.getsockopt(descriptor, *option, ctypes.byref(flag), ctypes.byref(size))
    return bool(flag.value)


def _address_of(descriptor: int) -> Union[str, int]:
    address = ctypes.create_string_buffer(_ADDRESS_BYTES)
    _libc.getsockname(descriptor, address, ctypes.byref(ctypes.c_uint(_ADDRESS_BYTES)))
    # Each address begins with two bytes for its family. A path or a port follows.
    if int.from_bytes(address.raw[:2], sys.byteorder) == socket.AF_UNIX:
        return os.fsdecode(address.raw[2:].partition(b"\0")[0])
    return int.from_bytes(address.raw[2:4], "big")
