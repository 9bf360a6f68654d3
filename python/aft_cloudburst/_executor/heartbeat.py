"""A thread of the executor for all that must go on while a function runs.

It keeps the attempt of a long function alive, reports to the schedulers, commits values for them, and
takes their roll calls and recalls.
"""

import logging
import threading
import time
from typing import Any, Callable, Dict, Sequence

import zmq

from .._protocol import control, wire
from .._protocol.errors import Refused, TemporaryError
from .._protocol.versions import Needs
from .._protocol.wakeup import Wakeup
from .._sidecar.requests import Sidecar
from .holdings import Holdings
from .kvs_client import Store
from .ledger import Ledger
from .recalls import Recalls
from .witness import Witness

#: The time between two looks at the sidecar: while it is there, and while it is away.
_PRESENT_S, _AWAY_S = 0.7, 0.1
#: An attempt gets this many requests within the sidecar's time-out.
_SIGNS_OF_LIFE = 4
#: The time between two lists of references. Cloudburst's policy reads them about as often.
_REFERENCES_S = 4.0
_log = logging.getLogger("aft_cloudburst")


class Watcher:
    """Has a connection to the sidecar and sockets of its own."""

    def __init__(
        self, sidecar: Sidecar, store: Store, ledger: Ledger, recalls: Recalls, holdings: Holdings
    ) -> None:
        self._holdings = holdings
        #: Called after a scheduler has said which deployed functions it needs.
        self.on_needs: Callable[[], None] = lambda: None
        #: Any thread may set this to get a report sent at once.
        self.report_soon = Wakeup()
        self._recalls = recalls
        self._sidecar, self._store = sidecar, store
        self._ledger = ledger
        #: May be set by any thread.
        self.is_away = False
        self._has_isolation = False
        #: The time between two requests for an attempt.
        self._keep_alive_s = _PRESENT_S
        #: The transactions that ran at the last look.
        self._seen: Sequence[Any] = ()
        #: The keys of the executor's latest references, and when the schedulers get them next.
        self.referenced: Dict[str, None] = {}
        self._references_at = 0.0

    def starting_after(self, bind: Callable[..., None], witness: Witness) -> Callable[..., None]:
        """Wrap the library's constructor, which binds the last of the executor's ports.

        A report tells the schedulers that this process has replaced any earlier one at its location.
        That is true only once it has the ports, which a running executor would still hold.
        """

        def bind_and_start(*given: Any, **named: Any) -> None:
            bind(*given, **named)
            if not self._ledger.is_serving:
                self._ledger.note_serving()
                threading.Thread(
                    target=self._run, args=(witness,), name="aft watcher", daemon=True
                ).start()

        return bind_and_start

    def _run(self, witness: Witness) -> None:
        poller = zmq.Poller()
        sockets = witness.sockets
        for socket in sockets:
            poller.register(socket, zmq.POLLIN)
        poller.register(self.report_soon.fd, zmq.POLLIN)
        due = 0.0
        while True:
            try:
                if time.monotonic() >= due:
                    due = time.monotonic() + (
                        _AWAY_S if self.is_away else min(_PRESENT_S, self._keep_alive_s)
                    )
                    self._look()
                    self._report(witness)
                    self._keep_alive()
                    self._tell_references(witness)
                for socket, _ in poller.poll(max(1, round((due - time.monotonic()) * 1000))):
                    if socket == self.report_soon.fd:
                        self.report_soon.clear()
                        self._report(witness)
                    else:
                        self._handle(witness, socket, *socket.recv_multipart())
            except Exception:
                _log.exception("the executor's background work has failed")

    def _report(self, witness: Witness) -> None:
        witness.report(
            has_sidecar=not self.is_away,
            has_isolation=self._has_isolation,
            deployed=self._holdings.states(),
        )

    def _handle(self, witness: Witness, socket: Any, kind: bytes, *frames: bytes) -> None:
        if kind == control.OFFER:
            control.send(socket, control.TAKEN, *frames)
        elif kind == control.ROLL_CALL:
            witness.answer(socket, *frames)
        elif kind == control.RECALL:
            self._recalls.add(control.Recall(*control.unpack(frames[0])))
        elif kind == control.NEEDS:
            self._holdings.note_reply(witness.scheduler_at(socket), Needs(*control.unpack(frames[0])))
            self.on_needs()
        elif kind in (control.PUT, control.PUT_IF_MISSING, control.MERGE):
            self._put(socket, witness.sockets, kind, *frames)

    def _look(self) -> None:
        was_away, request = self.is_away, wire.TransactRequest(wants_limits=True)
        if was_away:
            # A sidecar that drains refuses only a beginning.
            request.begin.SetInParent()
            request.commit.SetInParent()
        try:
            limits = self._sidecar.ask(request).limits
            self._store.sidecar.note_limits(limits)
        except (TemporaryError, Refused) as error:
            if not was_away:
                _log.warning("this executor takes no work until it has a sidecar: %s", error)
            self.is_away = True
            self._ledger.note_unready()
        else:
            self._keep_alive_s = limits.idle_ms / 1000 / _SIGNS_OF_LIFE
            self._has_isolation = limits.isolation >= wire.ISOLATION_UPDATE_ATOMIC
            if was_away:
                self.is_away = False

    def _keep_alive(self) -> None:
        """Serve a function that ran at the last look, too. A short one needs no attempt."""
        seen, self._seen = self._seen, self._store.running()
        for transaction in self._seen if self._seen is seen else ():
            transaction.keep_alive()

    def _tell_references(self, witness: Witness) -> None:
        if self.referenced and time.monotonic() >= self._references_at:
            self._references_at = time.monotonic() + _REFERENCES_S
            witness.tell_references(list(self.referenced))

    def _put(
        self,
        socket: Any,
        schedulers: Sequence[Any],
        how: bytes,
        name: bytes,
        key: bytes,
        value: bytes,
        after: bytes,
    ) -> None:
        try:
            response = self._write(how, key.decode(), value, after.decode().split())
        except (TemporaryError, Refused) as error:
            kind = control.REFUSED if isinstance(error, Refused) else control.NOT_STORED
            control.send(socket, kind, name, str(error).encode())
        else:
            for scheduler in schedulers:
                control.send(scheduler, control.COMMITTED, name, response.token)
            control.send(socket, control.STORED, name, str(response.timestamp_ns).encode())

    def _write(self, how: bytes, key: str, value: bytes, after: Sequence[str]) -> Any:
        if how != control.MERGE:
            return self._sidecar.put(key, value, after, replaces=how == control.PUT)
        members = wire.SetValue.FromString(value).values
        return self._sidecar.add_members(wire.Merge(key=key, members=members), after)
