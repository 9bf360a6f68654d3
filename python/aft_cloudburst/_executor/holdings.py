"""The deployed functions of an executor: which ones it loads, and when it releases them. No I/O."""

import threading
from typing import Callable, Collection, Dict, List, NamedTuple, Optional, Sequence

from .._protocol.versions import LOADED, LOADING, Needs, version_of

#: A scheduler that has sent no reply for this long needs nothing. If it does, it orders a new load.
_SILENT_S = 10.0
#: A load that has failed is tried again after this time, if a scheduler still orders it.
_FAILED_S = 10.0
#: The autoscaler ends if a function has had calls within its last 5 s, and has no executor.
_AUTOSCALER_S = 6.0
#: A schedule whose trigger has died with its scheduler stays in the queue. No call lives this long.
_QUEUED_S = 600.0


class _Reply(NamedTuple):
    needs: Needs
    at: float


class _Held:
    def __init__(self, state: str, now: float) -> None:
        self.state = state
        self.since = now
        self.unneeded_since: Optional[float] = None


class Holdings:
    """One thread brings the replies and takes the states, and the main loop does all else."""

    def __init__(self, schedulers: Sequence[str], is_local: bool, clock: Callable[[], float]) -> None:
        self._schedulers = schedulers
        self._is_local = is_local
        self._clock = clock
        self._lock = threading.Lock()
        self._replies: Dict[str, _Reply] = {}
        #: The replies whose orders the main loop has not looked at.
        self._orders: Dict[str, Needs] = {}
        self._held: Dict[str, _Held] = {}

    def note_reply(self, scheduler: str, needs: Needs) -> None:
        """Take a scheduler's reply. It replaces the earlier one, with its orders."""
        with self._lock:
            self._replies[scheduler] = _Reply(needs, self._clock())
            self._orders[scheduler] = needs

    def states(self) -> Dict[str, str]:
        """Give what a report says."""
        with self._lock:
            return {name: held.state for name, held in self._held.items()}

    def take_orders(self) -> List[Needs]:
        """Take the replies that ask for something."""
        with self._lock:
            orders, self._orders = self._orders, {}
            return [needs for needs in orders.values() if self._asks(needs)]

    def has_orders(self) -> bool:
        """Whether `take_orders` has something."""
        with self._lock:
            return any(map(self._asks, self._orders.values()))

    def may_load(self, name: str, pinned: Collection[str]) -> bool:
        """Whether to obey an order. In cluster mode, another scheduler's pin may have come first."""
        return name not in self._held and (self._is_local or not pinned)

    def note(self, name: str, state: Optional[str]) -> None:
        """Take the new state of a function. ``None``: the executor no longer has it."""
        with self._lock:
            if state is None:
                self._held.pop(name, None)
            else:
                self._held[name] = _Held(state, self._clock())

    def note_pins(self, pinned: Collection[str]) -> None:
        """Take note of the deployed functions that the autoscaler has pinned."""
        for name in pinned:
            if version_of(name) and (name not in self._held or self._held[name].state != LOADED):
                self.note(name, LOADED)

    def due_releases(self, is_queued: Callable[[str], bool]) -> List[str]:
        """List the functions to release now, and the failures to forget."""
        now = self._clock()
        due = []
        for name, held in list(self._held.items()):
            is_unneeded = self._is_unneeded(version_of(name), held.since, now)
            held.unneeded_since = (held.unneeded_since or now) if is_unneeded else None
            if held.state not in (LOADED, LOADING):
                is_due = is_unneeded or now >= held.since + _FAILED_S
            else:
                kept_s = _QUEUED_S if is_queued(name) else 0.0 if self._is_local else _AUTOSCALER_S
                is_due = held.unneeded_since is not None and now >= held.unneeded_since + kept_s
            if is_due:
                due.append(name)
        return due

    def _asks(self, needs: Needs) -> bool:
        # The loop sends its status after each pin, and so also after these orders.
        return needs.wants_status or not self._held.keys() >= set(needs.loads)

    def _is_unneeded(self, version: str, since: float, now: float) -> bool:
        with self._lock:
            replies = [self._replies.get(scheduler) for scheduler in self._schedulers]
        current = [reply for reply in replies if reply and reply.at > max(since, now - _SILENT_S)]
        has_heard_all = len(current) == len(replies) or now >= since + _SILENT_S
        is_needed = any(version in reply.needs.versions for reply in current)
        return bool(current) and has_heard_all and not is_needed
