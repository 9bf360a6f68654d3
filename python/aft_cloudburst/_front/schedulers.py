"""The front's connections to its own scheduler and to the others."""

import asyncio
import itertools
import logging
from typing import Dict, List, Optional, Set

from .._protocol import control
from .receiver import Receiver

#: How long the front waits for a scheduler, as an executor does, and how often it lists them.
_ANSWER_S = 1.0
_LIST_S = 1.0
_SILENT = "the scheduler %s is silent on port %d, so its calls may miss the latest writes of clients"
_log = logging.getLogger("aft_cloudburst")


class Schedulers:
    """Only the event loop uses this object."""

    def __init__(self, own: str) -> None:
        self.own = own
        self._receivers: Dict[str, Receiver] = {}
        #: The schedulers that have missed an answer. Nothing waits for them until they answer again.
        self._silent: Set[str] = set()
        self._open: Dict[bytes, "asyncio.Future[Optional[bytes]]"] = {}
        self._numbers = itertools.count()
        self._connect(own)

    async def follow_list(self) -> None:
        """Keep a connection to each scheduler that the executors name."""
        while True:
            listed = await self.ask(self.own, control.WANTS_SCHEDULERS)
            if listed is not None:
                self._keep_only({self.own, *control.unpack(listed)})
            await asyncio.sleep(_LIST_S)

    async def tell_commit(self, token: bytes) -> None:
        """Return when all schedulers make new calls read a commit."""
        if token:
            await self.ask_all(control.COMMITTED, token)

    async def ask_all(self, kind: bytes, *frames: bytes) -> Dict[str, bytes]:
        """Give the answers of the schedulers that are not silent."""
        ips = list(self._receivers)
        answers = [self.ask(ip, kind, *frames) for ip in ips]
        decisions = [await answer for answer in answers]
        return {ip: decision for ip, decision in zip(ips, decisions) if decision is not None}

    def ask(
        self, ip: str, kind: bytes, *frames: bytes, within_s: float = _ANSWER_S
    ) -> "asyncio.Future[Optional[bytes]]":
        """Send a question at once. The answer is ``None`` if the scheduler is silent."""
        loop = asyncio.get_event_loop()
        name = b"front %d" % next(self._numbers)
        answer: "asyncio.Future[Optional[bytes]]" = loop.create_future()
        receiver = self._receivers.get(ip)
        if receiver is not None:
            control.send(receiver.socket, kind, name, *frames)
            receiver.read_soon()
        if receiver is None or ip in self._silent:
            answer.set_result(None)
            return answer
        self._open[name] = answer
        timer = loop.call_later(within_s, self._time_out, ip, name)
        answer.add_done_callback(lambda _: timer.cancel())
        return answer

    def _time_out(self, ip: str, name: bytes) -> None:
        if name not in self._open:
            return
        self._open.pop(name).set_result(None)
        if ip not in self._silent:
            self._silent.add(ip)
            _log.warning(_SILENT, ip, control.PORT)

    def _take(self, ip: str, frames: List[bytes]) -> None:
        self._silent.discard(ip)
        _, name, decision = frames
        if name in self._open:
            self._open.pop(name).set_result(decision)

    def _keep_only(self, ips: Set[str]) -> None:
        for ip in self._receivers.keys() - ips:
            self._receivers.pop(ip).close()
            self._silent.discard(ip)
        for ip in ips - self._receivers.keys():
            self._connect(ip)

    def _connect(self, ip: str) -> None:
        socket = control.connect(control.shared_context(), ip)
        self._receivers[ip] = Receiver(socket, lambda frames: self._take(ip, frames))
