"""Free ports for the servers that a test starts, and perhaps stops and starts again.

All of them are outside of the range from which the system takes ports for outgoing connections. So no
connection can occupy them while a server is stopped. `scripts/test` gives each worker its own network.
The workers share the ports only without that script, or on a machine without network namespaces.
"""

from __future__ import annotations

import itertools
import os
import socket
from collections.abc import Iterator, Sequence

#: The ports of a node whose offset is 0, and those of a manager and a load balancer.
NODE_PORTS = (7007, 7777, 7778, 8000, 8001, 9000, 9001, 9100, 9200, 10000, 10100)
#: The first ports of a server of Anna whose offset is 0.
_ANNA_PORTS = (6000, 6200, 6250, 6450)
#: The ports of other servers lie between those of all nodes and those of outgoing connections.
_OTHER_PORTS = range(21_600, 32_768)

# pytest-xdist numbers the processes of a run.
_process = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
_processes = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))


def _disjoint_offsets() -> Iterator[int]:
    """Offsets that share no port. A probe cannot show that: a test chooses several, and then starts."""
    taken: set[int] = set()
    for offset in range(500, _OTHER_PORTS.start - max(NODE_PORTS)):
        ports = {port + offset for port in NODE_PORTS}
        if taken.isdisjoint(ports):
            taken |= ports
            yield offset


def _in_turn(numbers: Sequence[int]) -> Iterator[int]:
    """One process's share of the numbers, again and again. Two runs begin at different ones."""
    share = numbers[_process::_processes]
    return itertools.islice(itertools.cycle(share), os.getpid() * 20 % len(share), None)


_ports = _in_turn(_OTHER_PORTS)
_offsets = _in_turn(list(_disjoint_offsets()))
_anna_offsets = itertools.cycle(
    55_000 + _process % 4 * 1_000 + half + place for half in (0, 500) for place in range(0, 50, 5)
)


def free_port() -> int:
    """A free port on the loopback address."""
    return _first_free(_ports, (0,))


def free_offset() -> str:
    """A port offset for a node or a manager on the loopback address. No two share a port."""
    return str(_first_free(_offsets, NODE_PORTS))


def free_anna_offset() -> str:
    """A port offset for `aft anna-server` with up to five threads. No node has one of its ports."""
    return str(_first_free(_anna_offsets, _ANNA_PORTS))


def _first_free(offsets: Iterator[int], ports: Sequence[int]) -> int:
    some = itertools.islice(offsets, 1000)
    return next(offset for offset in some if all(_is_free(port + offset) for port in ports))


def _is_free(port: int) -> bool:
    with socket.socket() as probe:
        # The servers set this option, too. With it, a closed connection does not block the port.
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
        return True
