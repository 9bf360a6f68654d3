"""A thread of the executor for all that must go on while a function runs.

It keeps attempts alive, tells the schedulers whether there is a sidecar, and commits values for them.
"""

import contextlib
import logging
import threading
import time
from collections import deque
from typing import Any, Deque, Sequence, Tuple

import zmq

from . import _link as link
from . import _messages as wire
from ._errors import Refused, TemporaryError
from ._sidecar import Sidecar
from ._store import Store

#: The time between two looks at the sidecar: while it is there, and while it is away.
_PRESENT_S, _AWAY_S = 1.0, 0.1
#: An attempt gets this many requests within the sidecar's time-out.
_SIGNS_OF_LIFE = 4
_BRANCHES_MAX = 10_000
_log = logging.getLogger("aft_cloudburst")


class Watcher:
    """Has a connection to the sidecar and sockets of its own."""

    def __init__(self, sidecar: Sidecar, store: Store, schedulers: Sequence[str], location: str) -> None:
        self._sidecar, self._store = sidecar, store
        self._schedulers, self._location = schedulers, location.encode()
        #: May be set by any thread.
        self.is_away = False
        #: The time between two requests for an attempt.
        self._keep_alive_s = _PRESENT_S
        self._kept_alive_at = 0.0
        #: Attempts that wait here for another branch or for a key, each with its last request's time.
        self._branches: Deque[Tuple[float, str]] = deque(maxlen=_BRANCHES_MAX)
        threading.Thread(target=self._run, name="aft watcher", daemon=True).start()

    def keep_branch(self, attempt: str) -> None:
        """Keep an attempt alive until it has ended."""
        self._branches.append((time.monotonic(), attempt))

    def _run(self) -> None:
        poller = zmq.Poller()
        sockets = [link.connect(zmq.Context.instance(), ip) for ip in self._schedulers]
        for socket in sockets:
            poller.register(socket, zmq.POLLIN)
        due = 0.0
        while True:
            try:
                if time.monotonic() >= due:
                    due = time.monotonic() + (
                        _AWAY_S if self.is_away else min(_PRESENT_S, self._keep_alive_s)
                    )
                    self._look()
                    for socket in sockets:
                        link.send(socket, link.AWAY if self.is_away else link.PRESENT, self._location)
                    self._keep_alive()
                for socket, _ in poller.poll(max(1, round((due - time.monotonic()) * 1000))):
                    kind, *frames = socket.recv_multipart()
                    if kind == link.OFFER:
                        link.send(socket, link.TAKEN, *frames)
                    elif kind == link.PUT:
                        self._put(socket, sockets, *frames)
            except Exception:
                _log.exception("the executor's background work has failed")

    def _look(self) -> None:
        was_away, request = self.is_away, wire.TransactRequest(wants_limits=True)
        if was_away:
            # A sidecar that drains refuses only a beginning.
            request.begin.SetInParent()
            request.commit.SetInParent()
        try:
            self._keep_alive_s = self._sidecar.ask(request).limits.idle_ms / 1000 / _SIGNS_OF_LIFE
        except (TemporaryError, Refused) as error:
            if not was_away:
                _log.warning("this executor takes no work until it has a sidecar: %s", error)
            self.is_away = True
        else:
            if was_away:
                self.is_away = False

    def _keep_alive(self) -> None:
        now = time.monotonic()
        if now >= self._kept_alive_at + self._keep_alive_s:
            self._kept_alive_at = now
            for transaction in self._store.running():
                transaction.keep_alive()
        while self._branches and now >= self._branches[0][0] + self._keep_alive_s:
            _, attempt = self._branches.popleft()
            with contextlib.suppress(TemporaryError, Refused):
                self._sidecar.ask(wire.TransactRequest(attempt=attempt))
                self.keep_branch(attempt)

    def _put(
        self, socket: Any, schedulers: Sequence[Any], name: bytes, key: bytes, value: bytes
    ) -> None:
        try:
            response = self._sidecar.put(key.decode(), value)
        except (TemporaryError, Refused) as error:
            kind = link.REFUSED if isinstance(error, Refused) else link.NOT_STORED
            link.send(socket, kind, name, str(error).encode())
        else:
            for scheduler in schedulers:
                link.send(scheduler, link.COMMITTED, name, response.token)
            link.send(socket, link.STORED, name, str(response.timestamp_ns).encode())
