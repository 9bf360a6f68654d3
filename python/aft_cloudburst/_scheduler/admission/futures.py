"""Which futures are still coming, so that a wait for one of them does not end at the deadline."""

import collections
from typing import Counter, Deque, Dict, Iterable, List, Sequence, Set, Tuple

from .call import Call, Clock

#: The continuation of a call writes its future, and reaches a scheduler within this time.
_CONTINUES_S = 5.0


class Futures:
    """The futures of the calls that a scheduler has, whether they wait or run."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        #: How many calls will write each key.
        self._producers: Counter[str] = collections.Counter()
        #: The youngest of these calls.
        self._last_producer: Dict[str, Call] = {}
        #: The calls that wait for references, with these keys.
        self._suspended: Dict[Call, Sequence[str]] = {}
        #: How many functions of each such call wait. Parallel branches do that on their own.
        self._waits: Counter[Call] = collections.Counter()
        #: The calls that need an executor on which a function has polled.
        self._stalled: Set[Call] = set()
        #: The keys of ended calls with a continuation, each with the time until which it counts.
        self._continued: Deque[Tuple[float, str]] = collections.deque()

    @property
    def expects_continuation(self) -> bool:
        """Whether a call has just ended whose future a continuation will write."""
        return bool(self._continued)

    def add(self, call: Call) -> None:
        """Take note of a new call."""
        if not call.response_address:
            self._producers[call.output_key] += 1
            self._last_producer[call.output_key] = call

    def suspend(self, call: Call, keys: Sequence[str]) -> None:
        """Take note of the references that a function waits for. Without any, a function goes on."""
        self._waits[call] += 1 if keys else -1
        if keys:
            self._suspended[call] = [*self._suspended.get(call, ()), *keys]
        elif self._waits[call] <= 0:
            self._suspended.pop(call, None)
            del self._waits[call]

    def is_suspended(self, call: Call) -> bool:
        """Whether a call waits for references."""
        return call in self._suspended

    def awaited_by(self, call: Call) -> Sequence[str]:
        """List the references that a call waits for."""
        return self._suspended.get(call, ())

    def stall(self, call: Call) -> None:
        """Take note that a call may stand behind a function that polls."""
        self._stalled.add(call)

    def end_try(self, call: Call) -> None:
        """Forget what the last try of a call has waited for."""
        self._suspended.pop(call, None)
        self._waits.pop(call, None)
        self._stalled.discard(call)

    def end(self, call: Call) -> None:
        """Forget a call that has its answer."""
        if call.response_address:
            return
        if call.has_continuation:
            self._continued.append((self._clock() + _CONTINUES_S, call.output_key))
        else:
            self._drop(call.output_key)

    def expire(self) -> None:
        """Forget the calls whose continuation has arrived, or never will."""
        while self._continued and self._continued[0][0] <= self._clock():
            self._drop(self._continued.popleft()[1])

    def coming(self, keys: Iterable[str], is_polling: bool) -> List[str]:
        """Name the keys that a call will write. Calls that wait for each other must time out."""
        held = [key for key in keys if key in self._producers]
        if not held:
            return []
        # A function that polls occupies an executor, which such a producer may need.
        idle = self._stalled.union(self._suspended) if is_polling else self._suspended.keys()
        idle_producers = collections.Counter(
            call.output_key for call in idle if not call.response_address
        )

        def is_active(key: str) -> bool:
            return self._producers[key] > idle_producers[key]

        if is_polling:
            return [key for key in held if is_active(key) and not self._is_shut_out(key)]
        if all(map(is_active, held)):
            return held
        stuck = self._deadlocked({key for key in idle_producers if not is_active(key)})
        return [key for key in held if key not in stuck]

    def _is_shut_out(self, key: str) -> bool:
        """Whether the producer of a key waits for a free executor, and a function polls on each one."""
        producer = self._last_producer[key]
        awaited = producer.awaited_executors()
        if producer.executors or not awaited:
            return False
        return {location for call in self._stalled for location in call.executors}.issuperset(awaited)

    def _deadlocked(self, idle_keys: Set[str]) -> Set[str]:
        """Of the keys that only suspended calls will write, name those that wait for a cycle."""
        awaited = {call: idle_keys.intersection(keys) for call, keys in self._suspended.items()}
        consumers: Dict[str, List[Call]] = {}
        for call, keys in awaited.items():
            for key in keys:
                consumers.setdefault(key, []).append(call)
        # The wait for any other key ends, if only with an error, which is a value, too.
        ending = [call for call, keys in awaited.items() if not keys]
        stuck = set(idle_keys)
        while ending:
            call = ending.pop()
            if call.response_address:
                continue
            stuck.discard(call.output_key)
            for consumer in consumers.pop(call.output_key, ()):
                awaited[consumer].discard(call.output_key)
                if not awaited[consumer]:
                    ending.append(consumer)
        return stuck

    def _drop(self, key: str) -> None:
        self._producers[key] -= 1
        if not self._producers[key]:
            del self._producers[key]
            del self._last_producer[key]
