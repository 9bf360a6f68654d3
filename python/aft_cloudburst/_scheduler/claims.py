"""Tells the other schedulers which keys have a turn here.

Each message has all claims, and is repeated, so a lost one or a dead scheduler leaves no trace.
"""

import time
import uuid
from typing import Any, Dict, Iterable, List

from .._protocol import control
from .admission.key_reservations import KeyReservations

#: A scheduler that no executor has named for this long has left.
_NAMED_S = 60.0


class ClaimSender:
    """The dispatcher's lock guards this object."""

    def __init__(self, ip: str, reservations: KeyReservations) -> None:
        self._ip = ip
        self._reservations = reservations
        #: A restarted scheduler has another name, so the claims of its earlier process expire.
        self.name = uuid.uuid4().hex.encode()
        self._sockets: Dict[str, Any] = {}
        self._named_at: Dict[str, float] = {}
        self._sent_version = reservations.version

    def meet(self, schedulers: Iterable[str]) -> None:
        """Connect to the schedulers that an executor has named."""
        for ip in schedulers:
            self._named_at[ip] = time.monotonic()
            if ip != self._ip and ip not in self._sockets:
                # Claims for a scheduler that is down would be outdated when it gets them.
                self._sockets[ip] = control.connect(control.shared_context(), ip, immediate=1)

    def others(self) -> List[str]:
        """Name the other schedulers."""
        return list(self._sockets)

    def send_changes(self) -> None:
        """Send the claims if they have changed."""
        if self._sockets and self._sent_version != self._reservations.version:
            self._send()

    def repeat(self) -> None:
        """Keep the claims from expiring, and forget the schedulers that have left."""
        for ip in [ip for ip in self._sockets if self._named_at[ip] < time.monotonic() - _NAMED_S]:
            self._sockets.pop(ip).close()
            del self._named_at[ip]
        if self._sockets and self._reservations.claims():
            self._send()

    def _send(self) -> None:
        self._sent_version = self._reservations.version
        claims = control.pack(list(self._reservations.claims().items()))
        for socket in self._sockets.values():
            control.send(socket, control.CLAIMS, self.name, claims)
