"""Asks the executors about the tries that have not ended in time, a bounded number in each round.

A try that ends within a moment costs no message, and a large batch only makes the rounds take longer.
"""

import collections
import itertools
from typing import Callable, Deque, Dict, Iterable, List, Sequence, Set, Tuple

from ..._protocol.roll_call import DROP, WATCH, Order, RollCall, Sighting
from ..admission.call import Clock
from ..membership import Membership
from ..process import Process
from ..tries import Tries, Try
from .search import Search

#: How often a try is looked for while nothing seems wrong, and while something does.
_ROUTINE_S, _WATCH_S = 1.5, 0.3
#: A round takes this many tries in routine, and this many suspicious ones.
_ROUTINE_MAX, _URGENT_MAX = 50, 500
_ROUND_S, _ANSWER_S = 0.2, 2.0
#: Most withdrawn functions that an executor is still to hear of.
_DROPS_MAX = 100_000

#: The socket of a witness, the name of a question, and the question.
Question = Tuple[bytes, bytes, RollCall]


class _Asked:
    """One question. The orders for tries that have ended come last, and need no sighting."""

    def __init__(self, process: Process) -> None:
        self.process = process
        self.subjects: List[Tuple[Search, str]] = []
        self.drops = 0
        self.socket = b""


class RollCalls:
    """One round is open at a time. When it ends, ``judge`` gets each of its searches."""

    def __init__(
        self, tries: Tries, membership: Membership, clock: Clock, judge: Callable[[Search], None]
    ) -> None:
        self._tries = tries
        self._membership = membership
        self._clock = clock
        self._judge = judge
        #: The names of the tries, with the time of their next look. Ended tries stay until then.
        self._routine: Deque[Tuple[float, str]] = collections.deque()
        self._urgent: Dict[str, float] = collections.OrderedDict()
        self._round: List[Search] = []
        self._open: Dict[bytes, _Asked] = {}
        self._began_at = float("-inf")
        self._numbers = itertools.count()
        #: For each executor: the functions that it must not run, and the peers that it has not reached.
        self._drops: Dict[str, Deque[Order]] = {}
        self._unreached: Dict[str, Set[str]] = {}
        #: What to send.
        self.questions: List[Question] = []

    def add(self, placed: Try) -> None:
        """Begin to follow a try that has started."""
        self._routine.append((self._clock() + _ROUTINE_S, placed.name))

    def hurry(self, tries: Iterable[Try], is_at_once: bool = True) -> None:
        """Look for tries soon, because something has happened to them or to their executors."""
        due = self._clock() + (0.0 if is_at_once else _WATCH_S)
        for placed in tries:
            if placed.is_started:
                self._urgent[placed.name] = min(due, self._urgent.get(placed.name, due))

    def drop(self, search: Search) -> None:
        """Let the executors of a try that was taken away skip its functions, and forget them."""
        for order in _orders_of(search, dict.fromkeys(search.steps, DROP)):
            location = search.steps[order.function].location
            self._drops.setdefault(location, collections.deque(maxlen=_DROPS_MAX)).append(order)
        for sender, receiver in search.broken_links:
            if sender is not None:
                self._unreached.setdefault(sender, set()).add(receiver)

    def note_answer(self, name: bytes, sightings: Sequence[Sighting]) -> None:
        """Take the answer to a question. One that comes too late is ignored."""
        asked = self._open.pop(name, None)
        if asked is None:
            return
        for (search, function), sighting in zip(asked.subjects, sightings):
            search.sightings[function] = search.last_seen[function] = sighting
        drops = self._drops.get(asked.process.location, collections.deque())
        for _ in range(min(asked.drops, len(drops))):
            drops.popleft()

    def advance(self) -> None:
        """End the open round if no further answer is expected, and begin the next one if it is due."""
        now = self._clock()
        # An executor may have died with its question. Its committer leaves soon, and needs the next.
        is_awaited = any(asked.process.witness(now) == asked.socket for asked in self._open.values())
        if is_awaited and now < self._began_at + _ANSWER_S:
            return
        self._open.clear()
        searches, self._round = self._round, []
        for search in searches:
            if search.placed.name in self._tries.running:
                self._judge(search)
        is_regular = now >= self._began_at + _ROUND_S
        if searches or is_regular or self._urgent:
            self._begin_round(now, is_regular)

    def _begin_round(self, now: float, is_regular: bool) -> None:
        names = self._take_urgent(now)
        if is_regular:
            names += self._take_routine(now)
        if not (names or is_regular):
            return
        self._began_at = now
        questions: Dict[Process, _Asked] = {}
        for placed in filter(None, map(self._tries.running.get, dict.fromkeys(names))):
            search = placed.search = placed.search or Search(placed)
            search.sightings = {}
            placed.asked_at = now
            self._round.append(search)
            for function, step in search.steps.items():
                process = placed.processes[step.location]
                if process is not None:
                    questions.setdefault(process, _Asked(process)).subjects.append((search, function))
        self._add_drops(questions)
        for asked in questions.values():
            self._ask(asked, now)

    def _take_urgent(self, now: float) -> List[str]:
        due = (name for name, at in self._urgent.items() if at <= now)
        names = list(itertools.islice(due, _URGENT_MAX))
        for name in names:
            del self._urgent[name]
        return names

    def _take_routine(self, now: float) -> List[str]:
        names: List[str] = []
        while self._routine and self._routine[0][0] <= now and len(names) < _ROUTINE_MAX:
            name = self._routine.popleft()[1]
            if name in self._tries.running:
                names.append(name)
                self._routine.append((now + _ROUTINE_S, name))
        return names

    def _add_drops(self, questions: Dict[Process, _Asked]) -> None:
        for location in list(self._drops):
            # A restarted executor may get the messages of its predecessor, so it needs the drops, too.
            process = self._membership.process_at(location)
            if process is None or not self._drops[location]:
                del self._drops[location]
                self._unreached.pop(location, None)
            elif not process.is_dead:
                asked = questions.setdefault(process, _Asked(process))
                asked.drops = min(len(self._drops[location]), _URGENT_MAX)

    def _ask(self, asked: _Asked, now: float) -> None:
        socket = asked.process.witness(now)
        if socket is None:
            return
        location = asked.process.location
        orders = [_order_of(search, function, search.actions) for search, function in asked.subjects]
        orders += itertools.islice(self._drops.get(location, ()), asked.drops)
        name = str(next(self._numbers)).encode()
        asked.socket = socket
        self._open[name] = asked
        self.questions.append(
            (socket, name, RollCall(orders, sorted(self._unreached.pop(location, ()))))
        )


def _order_of(search: Search, function: str, actions: Dict[str, int]) -> Order:
    placed = search.placed
    return Order(placed.name, function, function == placed.sink, actions.get(function, WATCH))


def _orders_of(search: Search, actions: Dict[str, int]) -> List[Order]:
    return [_order_of(search, function, actions) for function in actions]
