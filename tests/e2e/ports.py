"""Free ports for the servers that a test starts, and perhaps stops and starts again.

All of them are outside of the range from which the system takes ports for outgoing connections. So no
connection can occupy them while a server is stopped. `scripts/test` gives each worker its own network.
The workers share the ports only without that script, or on a machine without network namespaces.
"""

from __future__ import annotations

import collections
import fcntl
import functools
import itertools
import os
import socket

#: The ports of a node whose offset is 0, and those of a manager and a load balancer.
_NODE_PORTS = (7007, 7777, 7778, 8000, 8001, 9000, 9001, 9100, 9200, 10000, 10100)
#: The first ports of a server of Anna whose offset is 0.
_ANNA_PORTS = (6000, 6200, 6250, 6450)

# pytest-xdist numbers the processes of a run. With four processes, each takes every fourth port, so that
# no two processes find the same port free.
_process = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
_processes = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
# Runs at the same time begin at different ports.
_run = os.getppid() if "PYTEST_XDIST_WORKER" in os.environ else os.getpid()

_ports = itertools.count(21_600 + _run % 400 * 20 + _process, _processes)
# Some ports of a node differ by one only. With these offsets, all ports of a node are below `_ports`.
_offsets = itertools.count(500 + _run % 80 * 100 + 3 * _process, 3 * _processes)
_anna_offsets = itertools.cycle(
    55_000 + _process % 4 * 1_000 + half + place for half in (0, 500) for place in range(0, 50, 5)
)
#: The ports that this process has claimed last. By the time that one leaves, its test has ended.
_claimed: collections.deque[int] = collections.deque()
_CLAIMED_MAX = 300


def free_port() -> int:
    """A free port on the loopback address."""
    return next(port for port in _ports if _is_free(port) and _claim([port]))


def free_offset() -> str:
    """A port offset for a node or a manager on the loopback address. No two calls give overlapping
    ports.
    """
    free = (n for n in _offsets if all(_is_free(port + n) for port in _NODE_PORTS))
    return str(next(n for n in free if _claim([port + n for port in _NODE_PORTS])))


def free_anna_offset() -> str:
    """A port offset for `aft anna-server` with up to five threads. No node has one of its ports."""
    offsets = itertools.islice(_anna_offsets, 20)
    return str(next(n for n in offsets if all(_is_free(port + n) for port in _ANNA_PORTS)))


@functools.cache
def _claims() -> int:
    """A file with a lock on the byte of each claimed port, for all processes of this run."""
    if run := os.environ.get("PYTEST_XDIST_TESTRUNUID"):
        return os.open(f"/tmp/aft-e2e-ports-{run}", os.O_RDWR | os.O_CREAT, 0o600)
    return os.memfd_create("ports")


def _claim(ports: list[int]) -> bool:
    """Keep other processes from ports that nothing listens on yet. Two offsets can share a port."""
    for port in ports:
        try:
            fcntl.lockf(_claims(), fcntl.LOCK_EX | fcntl.LOCK_NB, 1, port)
        except BlockingIOError:
            return False
        _claimed.append(port)
        if len(_claimed) > _CLAIMED_MAX and (oldest := _claimed.popleft()) not in _claimed:
            fcntl.lockf(_claims(), fcntl.LOCK_UN, 1, oldest)
    return True


def _is_free(port: int) -> bool:
    with socket.socket() as probe:
        # The servers set this option, too. With it, a closed connection does not block the port.
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
        return True
