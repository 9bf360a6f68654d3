"""Asks the kernel which user of this machine has opened a TCP connection. Linux lists that in /proc."""

import ipaddress
import struct
from typing import Any, Optional, Set, Tuple

#: A list can skip a row if other sockets close while it is read.
_READS_MAX = 3


def sending_user(sender: Tuple[Any, ...], receiver: Tuple[Any, ...]) -> Optional[int]:
    """Give the id of the client's user, or ``None`` if no process here has the client's socket."""
    senders, receivers = _as_listed(sender), _as_listed(receiver)
    for path in ("/proc/net/tcp", "/proc/net/tcp6") * _READS_MAX:
        try:
            with open(path, encoding="ascii") as rows:
                for row in map(str.split, rows):
                    if row[1] in senders and row[2] in receivers:
                        # A closed socket has no inode, and the kernel may name root as its user.
                        return None if row[9] == "0" else int(row[7])
        except OSError:
            # A machine without IPv6 lacks the second list.
            continue
    return None


def _as_listed(address: Tuple[Any, ...]) -> Set[str]:
    """Spell an address as the lists do. A socket of IPv6 shows one of IPv4 in a mapped form."""
    ip = ipaddress.ip_address(address[0].partition("%")[0])
    plain = (getattr(ip, "ipv4_mapped", None) or ip).packed
    forms = (plain, (b"\xff\xff" + plain).rjust(16, b"\0")) if len(plain) == 4 else (plain,)
    return {f"{_in_words(form)}:{address[1]:04X}" for form in forms}


def _in_words(packed: bytes) -> str:
    return "".join(f"{word:08X}" for (word,) in struct.iter_unpack("=I", packed))
