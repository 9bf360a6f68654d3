"""The committer: a process that commits the calls of one executor, and answers them.

It runs no code of users. It outlives its executor until all calls that it has been given have ended.
"""

import contextlib
import logging
import pickle
import signal
import socket
import threading
import time
from typing import Any, Iterator, Sequence

from .._protocol import control
from .._protocol.client_pushers import CLIENT_IDLE_S, ClientPushers
from .._sidecar.requests import Sidecar
from .._upstream.variants import Cloudburst
from .answers import Answer, Answers
from .commit import Commit, CommitFailed, Details, carry_out
from .committer import STARTED
from .committer_reports import CommitterReports
from .scheduler_link import Link
from .sink import Sink

#: At its exit, the committer waits this long for a caller or a scheduler to take its last messages.
_LINGER_S = 3
_BUFFER_BYTES = 64 << 10
_log = logging.getLogger("aft_cloudburst")


class CommitterProcess:
    """Has one thread for each channel. They share the sockets to the schedulers and the callers."""

    def __init__(
        self,
        cloudburst: Cloudburst,
        sidecar: Sidecar,
        link: Link,
        deadline_s: float,
        lifeline: socket.socket,
    ) -> None:
        self._cloudburst = cloudburst
        self._sidecar = sidecar
        self._link = link
        self._deadline_s = deadline_s
        self._lifeline = lifeline
        # A response waits for its client for as long as a call would wait for a partition to heal.
        self._pushers = ClientPushers(max(deadline_s, _LINGER_S))
        #: Guards the pushers.
        self._lock = threading.Lock()

    def serve(self, channels: Sequence[socket.socket], reports: CommitterReports) -> None:
        """Work until the executor has exited or says so, and then finish all commits and sends."""
        threads = [threading.Thread(target=self._work, args=(one,), daemon=True) for one in channels]
        for thread in threads:
            thread.start()
        threading.Thread(target=self._close_idle_sockets, daemon=True).start()
        for answer in _received(self._lifeline):
            self._answer(Answer(*answer))
            # The message may be large, and the next one may not come for a long time.
            del answer
        reports.note_exit()
        for thread in threads:
            thread.join()
        reports.finish()
        # Sockets that were closed earlier would keep their messages for longer.
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        signal.alarm(_LINGER_S)
        with self._lock:
            control.shared_context().destroy(linger=1000 * _LINGER_S)

    def _close_idle_sockets(self) -> None:
        while True:
            time.sleep(CLIENT_IDLE_S / 2)
            with self._lock:
                self._pushers.close_idle()

    def _work(self, channel: socket.socket) -> None:
        sidecar = self._sidecar.another()
        sidecar.on_away = self._tell_away
        # If this thread fails, the executor finds the channel closed instead of waiting indefinitely.
        with channel:
            for commit in map(Commit.of, _received(channel)):
                try:
                    carry_out(commit, sidecar, self._link, self._send, lambda: _tell(channel, STARTED))
                except CommitFailed as failure:
                    self._conclude(sidecar, failure.details, failure.cause)
                # Otherwise each idle thread would keep the values and arguments of its last call.
                del commit
                _tell(channel, pickle.dumps(sidecar.give_id()))

    def _conclude(self, sidecar: Sidecar, details: Details, error: Exception) -> None:
        """Ask for a retry, or answer with an error or with the result of an earlier try."""
        answers = Answers(sidecar, self._link, self._deadline_s, self._answer)
        Sink(self._cloudburst, sidecar, answers).conclude_commit(details, self._link.schedulers, error)

    def _answer(self, answer: Answer) -> None:
        if self._link.ledger.pass_gate(answer.try_name, is_answering=True):
            self._send(answer)
            self._link.tell_end(answer.try_name)

    def _send(self, answer: Answer) -> None:
        try:
            with self._lock:
                self._pushers.get(answer.endpoint).send(answer.message)
        except Exception:
            # An example is a response address that ZeroMQ refuses.
            _log.exception("the call %r cannot send its answer", answer.call_id)

    def _tell_away(self) -> None:
        # The schedulers must know that before they get the request for a retry.
        self._link.tell_away()
        _tell(self._lifeline, b".")


def _received(channel: socket.socket) -> Iterator[Any]:
    """Yield the executor's messages until it has exited, or has shut the channel down."""
    at_end = contextlib.suppress(EOFError, OSError, pickle.UnpicklingError)
    with open(channel.fileno(), "rb", buffering=_BUFFER_BYTES, closefd=False) as stream, at_end:
        while True:
            yield pickle.load(stream)


def _tell(channel: socket.socket, message: bytes) -> None:
    # The executor's death must not interrupt a commit.
    with contextlib.suppress(OSError):
        channel.sendall(message)
