"""Sidecars for tests of functions that use transactions: one in memory, and a real one."""

from __future__ import annotations

import enum
import os
import select
import shutil
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NoReturn, TypeVar

from aft._flows.settings import Settings, settings_for
from aft._older.steps import Continue, Get, Kind, LookUp, Put, Scan, SingleStep, Start
from aft._protocol.arguments import is_reserved
from aft._transport.directory import NOT_INSTALLED, find_program
from aft._transport.driver import Driver, Transport
from aft._transport.failures import not_answered, not_sent
from aft._wire import aft_pb2 as wire
from aft._wire import anna_pb2 as anna
from aft.aio import AsyncClient
from aft.aio._transports import AsyncDriver
from aft.client import Client
from aft.codecs import Codec, V
from aft.errors import InvalidRequest, SidecarUnavailable, WrongType
from aft.ids import name_of_id
from aft.policy import DEADLINE_S, RESTART_DEADLINE_S, Isolation, Level, Nested, Retry
from aft.results import Outcome
from aft.testing._cluster import Cluster
from aft.testing._node import Node, default_limits, tag

__all__ = ["FakeAft", "Fault", "Killed", "MemorySidecar"]


class Killed(BaseException):
    """Stands for the death of the process that runs the function.

    This is no ``Exception``, so the function under test does not handle its own death by accident.
    """


class Fault(enum.Enum):
    """What happens to a request."""

    ABORT = enum.auto()
    """The sidecar aborts the transaction and answers so."""

    CONFLICT = enum.auto()
    """Another transaction has changed a key, so the sidecar refuses the commit. Only for commits."""

    STORE_DOWN = enum.auto()
    """The sidecar cannot reach the store, and does nothing."""

    NO_SIDECAR = enum.auto()
    """No sidecar runs. The client notices at once."""

    RESTARTING = enum.auto()
    """The sidecar has ended, and the client expects the next one."""

    LOSE_REQUEST = enum.auto()
    """The request is lost."""

    LOSE_ANSWER = enum.auto()
    """The sidecar serves the request, and the answer is lost."""

    UNDECIDED = enum.auto()
    """The sidecar serves the request, and answers that the outcome is not known yet."""

    KILL = enum.auto()
    """The calling process dies before it sends the request."""


@dataclass
class Plan:
    """A planned fault: ``after`` requests of its kind succeed, then it hits ``times`` requests."""

    kind: Kind
    fault: Fault
    times: int
    after: int

    def strikes(self, kind: Kind) -> bool:
        """Count a request. Returns whether the fault hits this request."""
        if kind is not self.kind or self.times == 0:
            return False
        if self.after > 0:
            self.after -= 1
            return False
        self.times -= 1
        return True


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

    Its clients are the real ones. Only the sockets, the store and the clock are replaced, so pauses and
    time-outs take no time. The fake takes each write at once, so a planned fault hits that call.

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
        self._began_s = time.time()
        self._cluster = Cluster(self._wall_clock)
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
        deadline: float = DEADLINE_S,
        commit_deadline: float | None = None,
        restart_deadline: float = RESTART_DEADLINE_S,
        isolation: Isolation = "read-atomic",
        codec: Codec[V] | None = None,
        nested: Nested = "join",
        on_retry: Callable[[Retry], object] | None = None,
    ) -> Client[V]:
        """Make a client of a node; nodes count from 0. The options are those of `Client`."""
        settings = settings_for(
            deadline, commit_deadline, isolation, codec, nested, on_retry, restart_deadline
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
        isolation: Isolation = "read-atomic",
        codec: Codec[V] | None = None,
        nested: Nested = "join",
        on_retry: Callable[[Retry], object] | None = None,
    ) -> AsyncClient[V]:
        """Make an asyncio client of a node, with the options of `client`."""
        settings = settings_for(
            deadline, commit_deadline, isolation, codec, nested, on_retry, restart_deadline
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

    def answer(self, node: Node, request: SingleStep[R], within_s: float) -> R:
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
                error = not_sent("there is no sidecar: planned by the test", request.transaction_id)
                error.is_restart = fault is Fault.RESTARTING
                raise error
            frame = None
            if fault is not Fault.LOSE_REQUEST:
                self.requests[request.kind.value] += is_counted
                frame = self._served(node, request, fault)
            if frame is None:
                self._now_s += within_s
                raise not_answered(within_s, request.transaction_id)
            answer = request.decode(frame)
            assert answer is not None, "the answer does not fit the request"
            return answer

    def _served(self, node: Node, request: SingleStep[R], fault: Fault | None) -> bytes | None:
        if fault is not None and fault in _REFUSALS:
            return self._refuse(node, request, fault)
        _, frame = node.answer(request.kind, request.encode("fake"))
        if fault is Fault.LOSE_ANSWER:
            return None
        if fault is Fault.UNDECIDED:
            return tag(_attempt_in(request) or "", wire.RUNNING, anna.UNDECIDED, "not known yet")
        return frame

    def _refuse(self, node: Node, request: SingleStep[Any], fault: Fault) -> bytes:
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

    def _wall_clock(self) -> float:
        return self._began_s + self._now_s

    def _with_clock(self, settings: Settings) -> Settings:
        settings.clock, settings.wall_clock = self._clock, self._wall_clock
        settings.draw = lambda: 0.5
        return settings

    def _pass(self, seconds: float) -> None:
        self._now_s += seconds

    async def _pass_async(self, seconds: float) -> None:
        self._now_s += seconds


def _attempt_in(request: SingleStep[Any]) -> str | None:
    """Give the attempt id in a request."""
    return getattr(request, "attempt", None)


class _InMemory(Transport):
    """Takes the place of a client's sockets. The adapter spells each request out for the node."""

    is_in_memory = tells_lifetimes = True

    def __init__(self, fake: FakeAft, node: Node) -> None:
        super().__init__()
        self._fake = fake
        self._node = node
        self._is_closed = False

    @property
    def address(self) -> str:
        return f"fake {id(self._fake):x} at {self._node.address}"

    def ask(self, request: SingleStep[R], within_s: float) -> R:
        if self._is_closed:
            raise InvalidRequest("the client is closed")
        return self._fake.answer(self._node, request, within_s)

    def close(self) -> None:
        self._is_closed = True


START_S = 60.0
"""How long the sidecar may take to start, in seconds."""

_LOG_CHARACTERS_MAX = 2000


class MemorySidecar:
    """A process of the real sidecar with a store in memory. `close` or a ``with`` statement ends it.

    It has the methods of `FakeAft` that need no planned faults and no clock.
    """

    def __init__(self, *options: str, program: str | os.PathLike[str] | None = None) -> None:
        """Start the sidecar, and wait until it is ready.

        ``options`` are further arguments of ``aft sidecar``. The default of ``program`` is the
        environment variable ``AFT_BIN``, or else ``aft`` in the ``PATH``. Raises ``SidecarUnavailable``
        if the sidecar does not start.
        """
        wanted = os.fspath(program or os.environ.get("AFT_BIN") or "aft")
        found = find_program(wanted)
        if found is None:
            missing = SidecarUnavailable(
                f"the program {wanted!r} is not installed: set AFT_BIN to its path"
            )
            missing.hint = NOT_INSTALLED if wanted == "aft" else "correct the path"
            raise missing
        # Not a directory of pytest: its paths can be too long for a Unix socket.
        self._directory = Path(tempfile.mkdtemp(prefix="aft"))
        self.ipc_dir = self._directory / "ipc"
        """The sidecar's ``--ipc-dir``."""
        self._clients: list[Client[Any] | AsyncClient[Any]] = []
        command = [found, "sidecar", "--storage", "memory", "--admin", "127.0.0.1:0"]
        with open(self._directory / "log", "wb") as log:
            self._process = subprocess.Popen(
                [*command, "--ipc-dir", self.ipc_dir, *options], stdout=subprocess.PIPE, stderr=log
            )
        try:
            self._wait_until_ready()
        except BaseException:
            self.close()
            raise

    def client(self, **options: Any) -> Client[Any]:
        """Make a client; the options are those of `Client`."""
        client: Client[Any] = Client(self.ipc_dir, **options)
        self._clients.append(client)
        return client

    def async_client(self, **options: Any) -> AsyncClient[Any]:
        """Make an asyncio client; the options are those of `AsyncClient`."""
        client: AsyncClient[Any] = AsyncClient(self.ipc_dir, **options)
        self._clients.append(client)
        return client

    @property
    def values(self) -> dict[str, bytes]:
        """The committed values, by key."""
        with Client(self.ipc_dir) as client:
            return dict(client.items())

    def close(self) -> None:
        """Close the clients, end the sidecar, and remove its directory."""
        while self._clients:
            self._clients.pop()._driver.close()
        # A store in memory has nothing to save, and a drain would wait for open transactions.
        self._process.kill()
        self._process.communicate()
        shutil.rmtree(self._directory, ignore_errors=True)

    def __enter__(self) -> MemorySidecar:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _wait_until_ready(self) -> None:
        output = self._process.stdout
        assert output is not None
        if select.select([output], [], [], START_S)[0] and output.readline().startswith(b"ready"):
            return
        log = (self._directory / "log").read_text(errors="replace")
        raise SidecarUnavailable(f"the sidecar did not start: {log[-_LOG_CHARACTERS_MAX:].strip()}")
