"""The fake: nodes in memory, with a clock of their own and planned faults."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import math
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from typing import NoReturn, TypeAlias

from aft._flows.base.settings import Settings, settings_for
from aft._protocol.arguments import is_reserved
from aft._protocol.encoding import Sendable, serialized
from aft._protocol.flow import Poll, Reply, Request
from aft._protocol.replies import away
from aft._transport.background import Step, Stop
from aft._transport.driver import Driver, Transport
from aft._transport.failures import not_answered, not_sent
from aft._wire import v1_pb2 as v1
from aft.aio import AsyncClient
from aft.aio._transports import AsyncDriver
from aft.client import Client
from aft.codecs import Codec, V
from aft.errors import InvalidRequest, SidecarUnavailable, WrongType
from aft.ids import id_of_attempt, name_of_id
from aft.policy import DEADLINE_S, RESTART_DEADLINE_S, Isolation, Level, Nested, Retry
from aft.results import Outcome
from aft.testing._checks import Refusal, default_level_of, limits_of
from aft.testing._cluster import Cluster
from aft.testing._faults import KINDS, Fault, Killed, Plan, refusal_of
from aft.testing._locks import Locks
from aft.testing._node import Node
from aft.testing._outbox import Outbox

PATIENCE_S = 2.0
"""How long a consumer really waits for other threads and tasks. The rest of its wait passes at once."""

POLL_S = 0.005
"""The real pause between two looks whether another thread or task has acted."""

Caller: TypeAlias = tuple[int, object]
"""A thread, and its task if the client is an asyncio client."""


class FakeAft:
    """A sidecar in memory, for tests of functions that use transactions.

    Its clients are the real ones. Only the sockets, the store and the clock are replaced, so pauses and
    time-outs take no time. Only a wait for another thread or task does. The fake takes each write at
    once, so a planned fault hits that call. Its limits are those of a sidecar with default options.

    >>> fake = FakeAft({"stock": b"1"})
    >>> with fake.client().transaction() as txn:
    ...     txn.put("stock", b"0")
    >>> fake.values
    {'stock': b'0'}
    """

    def __init__(
        self,
        values: Mapping[str, bytes] | None = None,
        *,
        nodes: int = 1,
        isolation: Isolation = "serializable",
        scans: bool = True,
        default_isolation: Isolation | None = None,
    ) -> None:
        """Begin with the committed ``values``.

        ``nodes`` is the number of sidecars on the store. ``isolation`` is the strongest isolation that
        the store supports, and ``scans`` says whether it can list keys. ``default_isolation`` is the
        sidecar's ``--default-isolation``.
        """
        # A signal handler may use a client while the interrupted thread holds the lock.
        self._lock = threading.RLock()
        self._began_s = time.time()
        strongest = Level.parse(isolation)
        self._cluster = Cluster(self._wall_clock, default_level_of(strongest, default_isolation))
        told = limits_of(strongest, scans)
        outbox = self._outbox = Outbox(self._cluster, self.advance)
        addresses = [f"127.0.0.{number}" for number in range(1, nodes + 1)]
        locks = Locks(self._cluster)
        self._nodes = [Node(self._cluster, outbox, locks, address, told) for address in addresses]
        self._plans: list[Plan] = []
        self._dead: set[str] = set()
        #: Who has begun each running attempt.
        self._callers: dict[str, Caller] = {}
        self._now_s = 0.0
        #: The renewals of leases. They follow the fake's clock, so they need no threads.
        self._renewals: dict[Step, None] = {}
        self.requests: dict[str, int] = dict.fromkeys(KINDS, 0)
        """Number of received requests by kind, such as ``requests["commit"]``."""
        if values:
            self._cluster.versions.commit(dict(values))

    def client(
        self,
        node: int = 0,
        *,
        deadline: float = DEADLINE_S,
        commit_deadline: float | None = None,
        restart_deadline: float = RESTART_DEADLINE_S,
        isolation: Isolation | None = None,
        codec: Codec[V] | None = None,
        nested: Nested = "join",
        on_retry: Callable[[Retry], object] | None = None,
        fresh: bool = False,
    ) -> Client[V]:
        """Make a client of a node; nodes count from 0. The options are those of `Client`."""
        settings = settings_for(
            deadline, commit_deadline, isolation, codec, nested, on_retry, restart_deadline, fresh
        )
        driver = Driver(_InMemory(self, self._nodes[node]), self._pass)
        return Client._with_driver(driver, self._with_clock(settings))

    def async_client(
        self,
        node: int = 0,
        *,
        deadline: float = DEADLINE_S,
        commit_deadline: float | None = None,
        restart_deadline: float = RESTART_DEADLINE_S,
        isolation: Isolation | None = None,
        codec: Codec[V] | None = None,
        nested: Nested = "join",
        on_retry: Callable[[Retry], object] | None = None,
        fresh: bool = False,
    ) -> AsyncClient[V]:
        """Make an asyncio client of a node, with the options of `client`."""
        settings = settings_for(
            deadline, commit_deadline, isolation, codec, nested, on_retry, restart_deadline, fresh
        )
        driver = AsyncDriver(_InMemory(self, self._nodes[node]), self._pass_async)
        return AsyncClient._with_driver(driver, self._with_clock(settings))

    def __reduce__(self) -> NoReturn:
        raise WrongType("a FakeAft and its clients work in one process only: use a MemorySidecar")

    @property
    def values(self) -> dict[str, bytes]:
        """The committed values, by key."""
        with self._lock:
            newest = self._cluster.versions.newest(self._cluster.now_ms())
            return {key: value for key, value in newest.items() if not is_reserved(key)}

    def advance(self, seconds: float) -> None:
        """Let time pass, so that values expire, and the fake forgets old ids. Leases are renewed."""
        with self._lock:
            self._now_s += seconds
            for renew in self._renewals.copy():
                if renew() is None:
                    self._renewals.pop(renew, None)

    def stall(self, seconds: float) -> None:
        """Let time pass while all clients are paused, so that they renew no lease."""
        with self._lock:
            self._now_s += seconds

    @property
    def running(self) -> list[str]:
        """The attempt ids of all running attempts."""
        with self._lock:
            return list(dict.fromkeys(name for node in self._nodes for name in node.running))

    def outcome(self, id: str) -> Outcome | None:  # noqa: A002
        """Give the outcome of an id, or ``None``. Unlike ``Client.resolve``, this decides nothing."""
        with self._lock:
            self._cluster.forget_old_outcomes()
            return self._cluster.outcomes.get(name_of_id(id))

    def restart(self, node: int = 0) -> None:
        """Lose the running attempts of a node, as a restarted sidecar does."""
        with self._lock:
            self._nodes[node].running.clear()

    def fail_next(self, kind: str, fault: Fault, *, times: int = 1, after: int = 0) -> None:
        """Plan a fault for requests of a kind: start, get, put, commit, abort, continue or scan.

        The first ``after`` requests of this kind succeed, and the fault hits the next ``times``
        requests.
        """
        if kind not in KINDS:
            raise ValueError(f"{kind!r} is not one of the kinds {', '.join(KINDS)}")
        if fault is Fault.UNDECIDED and kind not in ("commit", "abort"):
            raise ValueError("only a commit or an abort can be undecided")
        if fault is Fault.CONFLICT and kind != "commit":
            raise ValueError("only a commit can have a conflict")
        self._plans.append(Plan(kind, fault, times, after))

    def abort_next_commit(self, times: int = 1) -> None:
        """Abort the next commits, as if a newer attempt had fenced this one."""
        self.fail_next("commit", Fault.ABORT, times=times)

    def lose_next_commit_answer(self, times: int = 1) -> None:
        """Let the next commits take effect, but lose the answers."""
        self.fail_next("commit", Fault.LOSE_ANSWER, times=times)

    def kill_after_puts(self, puts: int) -> None:
        """Raise ``Killed`` at the put after this number of puts, as if the function's process died."""
        self.fail_next("put", Fault.KILL, after=puts)

    def answer(self, node: Node, request: Request, within_s: float) -> Reply:
        """Serve one request of a client, or apply a planned fault."""
        with self._lock:
            try:
                return node.answer(request, functools.partial(self._part, within_s))
            except SidecarUnavailable as error:
                error.id = request.once.id or id_of_attempt(request.attempt) or None
                raise

    @contextlib.contextmanager
    def _part(self, within_s: float, kind: str, attempt: str) -> Iterator[None]:
        """Count a part of a request, and let a planned fault strike before or after the part."""
        fault = next((plan.fault for plan in self._plans if plan.strikes(kind)), None)
        # A start names no attempt: it comes from the process that the platform starts next.
        if fault is Fault.KILL and attempt:
            self._dead.add(attempt)
        if fault is Fault.KILL or attempt in self._dead:
            raise Killed(f"killed before {kind}")
        if fault in (Fault.NO_SIDECAR, Fault.RESTARTING):
            error = not_sent("there is no sidecar: planned by the test", None)
            error.is_restart = fault is Fault.RESTARTING
            raise away(error)
        if fault is Fault.LOSE_REQUEST:
            raise self._silence(within_s, kind, attempt)
        self.requests[kind] += 1
        if fault in (Fault.ABORT, Fault.CONFLICT):
            self._cluster.end(attempt)
        if (refusal := refusal_of(fault, kind)) is not None:
            raise refusal
        try:
            yield
        except Refusal:
            if fault is None:
                raise
        if fault is Fault.LOSE_ANSWER:
            raise self._silence(within_s, kind, attempt)
        if fault is Fault.UNDECIDED:
            raise Refusal("OUTCOME_UNKNOWN", "", "not known yet", state=v1.STATE_UNKNOWN)

    def _silence(self, within_s: float, kind: str, attempt: str) -> SidecarUnavailable:
        """Let the client's wait pass, and give its error."""
        self.advance(within_s)
        can_take_effect = kind in ("commit", "abort") or (kind == "put" and not attempt)
        error = not_answered(within_s, None)
        return error if can_take_effect else away(error)

    def _answer_in_turn(
        self, node: Node, request: Request, within_s: float, caller: Caller, asked_s: float
    ) -> Reply | None:
        """Serve a request. ``None`` if it is a beginning that still waits for a duplicate."""
        with self._lock:
            may_wait = request.once.id and time.monotonic() < asked_s + request.begin.wait_ms / 1000
            attempts = node.attempts_at(node.id_in_use(request.once)) if may_wait else ()
            if any(self._can_end(attempt, caller) for attempt in attempts):
                return None
            reply = self.answer(node, request, within_s)
            if reply.attempt:
                self._callers = {one: by for one, by in self._callers.items() if self._is_running(one)}
                self._callers[reply.attempt] = caller
            return reply

    def _can_end(self, attempt: str, waiter: Caller) -> bool:
        """Whether the function of an attempt can go on while a caller waits for it."""
        thread, task = self._callers.get(attempt, waiter)
        is_other_task = None not in (task, waiter[1]) and task is not waiter[1]
        return attempt not in self._dead and (thread != waiter[0] or is_other_task)

    def _is_running(self, attempt: str) -> bool:
        return any(attempt in node.running for node in self._nodes)

    def _clock(self) -> float:
        # No thread sees a new time before the renewals for that time.
        with self._lock:
            return self._now_s

    def _wall_clock(self) -> float:
        return self._began_s + self._now_s

    def _with_clock(self, settings: Settings) -> Settings:
        settings.clock, settings.wall_clock = self._clock, self._wall_clock
        settings.draw = lambda: 0.5
        return settings

    def _pass(self, seconds: float) -> None:
        if real_s := self._real_part_s(seconds, threading.active_count() > 1):
            time.sleep(real_s)

    async def _pass_async(self, seconds: float) -> None:
        has_company = threading.active_count() > 1 or len(asyncio.all_tasks()) > 1
        await asyncio.sleep(self._real_part_s(seconds, has_company))

    def _real_part_s(self, seconds: float, has_company: bool) -> float:
        """Let a pause pass on the fake's clock, or give the real time in which others may act."""
        if isinstance(seconds, Poll):
            is_patient = has_company and time.monotonic() < seconds.began_s + min(
                seconds.left_s, PATIENCE_S
            )
            # Beside other threads, a wait without an end cannot pass: their values would expire.
            if is_patient or not seconds.left_s or (has_company and seconds.left_s == math.inf):
                return min(seconds, POLL_S)
            if (passing_s := min(seconds.left_s, seconds.event_s, self._next_event_s())) == math.inf:
                return min(seconds, POLL_S)
            seconds = passing_s
        self.advance(seconds)
        return 0.0

    def _next_event_s(self) -> float:
        """Give the time until a message is due or a value expires."""
        with self._lock:
            now_ms = self._cluster.now_ms()
            times_ms = (*self._outbox.due_times_ms(), *self._cluster.versions.expiries_ms())
        return min((at_ms - now_ms for at_ms in times_ms if at_ms > now_ms), default=math.inf) / 1000


class _InMemory(Transport):
    """Takes the place of a client's sockets. Without `limits`, the client sends each write at once."""

    has_answered = True
    is_in_memory = True

    def __init__(self, fake: FakeAft, node: Node) -> None:
        super().__init__()
        self._fake = fake
        self._node = node
        self._is_closed = False
        self.clock_began_s = fake._began_s

    def sleep(self, seconds: float) -> None:
        self._fake._pass(seconds)

    @property
    def address(self) -> str:
        return f"fake {id(self._fake):x} at {self._node.address}"

    def another(self) -> _InMemory:
        return _InMemory(self._fake, self._node)

    def _repeat(self, step: Step, first_pause_s: float) -> Stop:
        self._fake._renewals[step] = None
        return functools.partial(self._fake._renewals.pop, step, None)

    def transact(self, request: Sendable, within_s: float) -> Reply:
        ask = self._asking(request, within_s, None)
        while (reply := ask()) is None:
            time.sleep(POLL_S)
        return reply

    async def transact_in_loop(self, request: Sendable, within_s: float) -> Reply:
        """Do what `transact` does, and let the other tasks run during a wait."""
        ask = self._asking(request, within_s, asyncio.current_task())
        while (reply := ask()) is None:  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)
        return reply

    def _asking(self, request: Sendable, within_s: float, task: object) -> Callable[[], Reply | None]:
        if self._is_closed:
            raise InvalidRequest("the client is closed")
        # A copy, as a socket makes one: the client changes and sends its messages again.
        copy, caller = Request.FromString(bytes(serialized(request))), (threading.get_ident(), task)
        answer = self._fake._answer_in_turn
        return functools.partial(answer, self._node, copy, within_s, caller, time.monotonic())

    def close(self) -> None:
        self._is_closed = True
