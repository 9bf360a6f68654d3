"""The fronts that wait for the end of a call, on behalf of a client that polls its future."""

import collections
from typing import Any, Counter, Deque, Dict, List, Tuple

from ..._protocol.control import FUTURE_HELD_S
from .call import Call, Clock


class FutureWaits:
    """The dispatcher's lock guards this object."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        #: How many unfinished calls have each output key.
        self._unfinished: Counter[str] = collections.Counter()
        #: The open questions about each key, and when each one is answered in any case.
        self._waiting: Dict[str, List[Any]] = {}
        self._ends: Deque[Tuple[float, str, Any]] = collections.deque()
        #: The questions to answer, each with whether the call is still unfinished.
        self.due: List[Tuple[Any, bool]] = []

    def add(self, call: Call) -> None:
        """Take note of a new call."""
        if not call.response_address:
            self._unfinished[call.output_key] += 1

    def end(self, call: Call) -> None:
        """Take note that a call has its answer, or has started its continuation."""
        if call.response_address:
            return
        self._unfinished[call.output_key] -= 1
        if not self._unfinished[call.output_key]:
            del self._unfinished[call.output_key]
        if self._waiting:
            self.due += [(question, False) for question in self._waiting.pop(call.output_key, ())]

    def ask(self, question: Any, key: str, waits: bool) -> None:
        """Let a question become `due`, at once or at the end of the key's call."""
        is_unfinished = key in self._unfinished
        if is_unfinished and waits:
            self._waiting.setdefault(key, []).append(question)
            self._ends.append((self._clock() + FUTURE_HELD_S, key, question))
        else:
            self.due.append((question, is_unfinished))

    def expire(self) -> None:
        """Let the questions become due whose clients would soon ask again."""
        while self._ends and self._ends[0][0] <= self._clock():
            _, key, question = self._ends.popleft()
            if question in self._waiting.get(key, ()):
                self._waiting[key].remove(question)
                self.due.append((question, True))
                if not self._waiting[key]:
                    del self._waiting[key]
