"""The in-memory sidecar."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Mapping
from typing import Any, NoReturn, TypeVar

from aft import _ipc, _operations
from aft._driver import Driver
from aft._flows import Settings
from aft._isolation import Isolation, Level
from aft._nesting import Nested
from aft._requests import Continue, Get, Kind, LookUp, Put, Request, Scan, Start
from aft._reserved_keys import is_reserved
from aft._wire import aft_pb2 as wire
from aft._wire import anna_pb2 as anna
from aft.aio import AsyncClient
from aft.aio._driver import AsyncDriver
from aft.client import Client
from aft.codecs import Codec, V
from aft.errors import InvalidRequest, WrongType
from aft.ids import name_of_id
from aft.policy import Retry
from aft.results import Outcome
from aft.testing._cluster import Cluster
from aft.testing._faults import Fault, Killed, Plan
from aft.testing._node import Node, tag
from aft.testing._refusals import default_limits

R = TypeVar("R")

_OUTCOMES = {wire.COMMITTED: Outcome.COMMITTED, wire.ABORTED: Outcome.ABORTED}
_REFUSALS = {
    Fault.STORE_DOWN: anna.NO_SERVERS,
    Fault.ABORT: anna.RETRY,
    Fault.CONFLICT: anna.CONFLICT,
}
_ABORTS = {Fault.ABORT, Fault.CONFLICT}
_MAY_BE_UNDECIDED = {Kind.COMMIT, Kind.ABORT}


class FakeAft:
    """A sidecar in memory, for tests of functions that use transactions.

    Its clients are the real ones and speak the real protocol. Only the sockets, the store and the clock
    are replaced, so pauses and time-outs take no time.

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
    ) -> None:
        """Begin with the committed ``values``.

        ``nodes`` is the number of sidecars on the store. ``isolation`` is the strongest isolation that
        the store supports, and ``scans`` says whether it can list keys.
        """
        # A signal handler may use a client while the interrupted thread holds the lock.
        self._lock = threading.RLock()
        began_s = time.time()
        self._cluster = Cluster(lambda: began_s + self._now_s)
        limits = default_limits(Level.parse(isolation), scans)
        addresses = [f"127.0.0.{number}" for number in range(1, nodes + 1)]
        self._nodes = [Node(self._cluster, address, limits) for address in addresses]
        self._plans: list[Plan] = []
        self._dead: set[str | None] = set()
        self._now_s = 0.0
        self.requests = {kind.value: 0 for kind in Kind}
        """Number of received requests by kind, such as ``requests["commit"]``."""
        if values:
            self._cluster.versions.commit(dict(values))

    def client(
        self,
        node: int = 0,
        *,
        deadline: float = _operations.DEADLINE_S,
        commit_deadline: float | None = None,
        restart_deadline: float = _operations.RESTART_DEADLINE_S,
        isolation: Isolation = "read-atomic",
        codec: Codec[V] | None = None,
        nested: Nested = "join",
        on_retry: Callable[[Retry], object] | None = None,
    ) -> Client[V]:
        """Make a client of a node; nodes count from 0. The options are those of `Client`."""
        settings = _operations.settings_for(
            deadline, commit_deadline, isolation, codec, nested, on_retry, restart_deadline
        )
        driver = Driver(_Exchange(self, self._nodes[node]), self._pass)
        return Client._with_driver(driver, self._with_clock(settings))

    def async_client(
        self,
        node: int = 0,
        *,
        deadline: float = _operations.DEADLINE_S,
        commit_deadline: float | None = None,
        restart_deadline: float = _operations.RESTART_DEADLINE_S,
        isolation: Isolation = "read-atomic",
        codec: Codec[V] | None = None,
        nested: Nested = "join",
        on_retry: Callable[[Retry], object] | None = None,
    ) -> AsyncClient[V]:
        """Make an asyncio client of a node, with the options of `client`."""
        settings = _operations.settings_for(
            deadline, commit_deadline, isolation, codec, nested, on_retry, restart_deadline
        )
        driver = AsyncDriver(_AsyncExchange(self, self._nodes[node]), self._pass_async)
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
        """Let time pass, so that values expire."""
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
            return _OUTCOMES.get(self._cluster.outcomes.get(name_of_id(id), wire.RUNNING))

    def restart(self, node: int = 0) -> None:
        """Lose the running attempts of a node, as a restarted sidecar does."""
        with self._lock:
            self._nodes[node].restart()

    def fail_next(self, kind: str, fault: Fault, *, times: int = 1, after: int = 0) -> None:
        """Plan a fault for requests of a kind: start, get, put, commit, abort, continue or scan.

        The first ``after`` requests of this kind succeed, and the fault hits the next ``times``
        requests.
        """
        plan = Plan(Kind(kind), fault, times, after)
        if fault is Fault.UNDECIDED and plan.kind not in _MAY_BE_UNDECIDED:
            raise ValueError("only a commit or an abort can be undecided")
        if fault is Fault.CONFLICT and plan.kind is not Kind.COMMIT:
            raise ValueError("only a commit can have a conflict")
        self._plans.append(plan)

    def abort_next_commit(self, times: int = 1) -> None:
        """Abort the next commits, as if a newer attempt had fenced this one."""
        self.fail_next("commit", Fault.ABORT, times=times)

    def lose_next_commit_answer(self, times: int = 1) -> None:
        """Let the next commits take effect, but lose the answers."""
        self.fail_next("commit", Fault.LOSE_ANSWER, times=times)

    def kill_after_puts(self, puts: int) -> None:
        """Raise ``Killed`` at the put after this number of puts, as if the function's process died."""
        self.fail_next("put", Fault.KILL, after=puts)

    def answer(self, node: Node, request: Request[R], within_s: float) -> R:
        """Serve one request of a client, or apply a planned fault."""
        with self._lock:
            if request.needs_limits:
                request.check_limits(node.told_limits())
            # A test plans and counts the requests of its own calls, not those that the client adds.
            is_counted = not isinstance(request, LookUp)
            fault = next((p.fault for p in self._plans if is_counted and p.strikes(request.kind)), None)
            # A start names no attempt: it comes from the process that the platform starts next.
            attempt = _attempt_in(request)
            if fault is Fault.KILL:
                self._dead.add(attempt)
            if fault is Fault.KILL or (attempt is not None and attempt in self._dead):
                raise Killed(f"killed before {request.kind.value}")
            if fault in (Fault.NO_SIDECAR, Fault.RESTARTING):
                error = _ipc.not_sent("there is no sidecar: planned by the test", request.transaction_id)
                error.is_restart = fault is Fault.RESTARTING
                raise error
            frame = None
            if fault is not Fault.LOSE_REQUEST:
                self.requests[request.kind.value] += is_counted
                frame = self._served(node, request, fault)
            if frame is None:
                self._now_s += within_s
                raise _ipc.not_answered(within_s, request.transaction_id)
            answer = request.decode(frame)
            assert answer is not None, "the answer does not fit the request"
            return answer

    def _served(self, node: Node, request: Request[R], fault: Fault | None) -> bytes | None:
        if fault is not None and fault in _REFUSALS:
            return self._refuse(node, request, fault)
        _, frame = node.answer(request.kind, request.encode("fake"))
        if fault is Fault.LOSE_ANSWER:
            return None
        if fault is Fault.UNDECIDED:
            return tag(_attempt_in(request) or "", wire.RUNNING, anna.UNDECIDED, "not known yet")
        return frame

    def _refuse(self, node: Node, request: Request[Any], fault: Fault) -> bytes:
        error, detail = _REFUSALS[fault], "planned by the test"
        attempt = _attempt_in(request) or ""
        if fault in _ABORTS:
            node.end(attempt)
        match request:
            case Get(number=number) | Put(number=number):
                response = anna.KeyResponse(response_id=number, error=error, detail=detail)
                return response.SerializeToString()
            case Continue():
                return f"{node.address}~{int(error)}~{detail}".encode()
            case Scan():
                return wire.ScanResponse(error=error, detail=detail).SerializeToString()
            case Start():
                return tag("", wire.RUNNING, error, detail)
        status = wire.ABORTED if fault in _ABORTS else wire.RUNNING
        return tag(attempt, status, error, detail)

    def _clock(self) -> float:
        return self._now_s

    def _with_clock(self, settings: Settings) -> Settings:
        settings.clock = self._clock
        settings.draw = lambda: 0.5
        return settings

    def _pass(self, seconds: float) -> None:
        self._now_s += seconds

    async def _pass_async(self, seconds: float) -> None:
        self._now_s += seconds


def _attempt_in(request: Request[Any]) -> str | None:
    """Give the attempt id in a request."""
    return getattr(request, "attempt", None)


class _Exchange:
    """Takes the place of a client's sockets."""

    def __init__(self, fake: FakeAft, node: Node) -> None:
        self._fake = fake
        self._node = node
        self.address = f"fake {id(fake):x} at {node.address}"
        self._is_closed = False

    def ask(self, request: Request[R], within_s: float) -> R:
        if self._is_closed:
            raise InvalidRequest("the client is closed")
        return self._fake.answer(self._node, request, within_s)

    def close(self) -> None:
        self._is_closed = True


class _AsyncExchange:
    """The same for an asyncio client."""

    def __init__(self, fake: FakeAft, node: Node) -> None:
        self._exchange = _Exchange(fake, node)
        self.address = self._exchange.address

    async def ask(self, request: Request[R], within_s: float) -> R:
        return self._exchange.ask(request, within_s)

    def close(self) -> None:
        self._exchange.close()
