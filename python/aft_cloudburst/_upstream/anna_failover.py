"""Keeps a scheduler or a client from hanging on a dead storage node, and a client from old values.

Anna's own client asks one replica, and has no time-out. A scheduler uses that client in its main loop.
"""

import itertools
import logging
import math
import os
import random
import time
import types
import weakref
from importlib import import_module
from typing import Any, Callable, Dict, Iterable, List, Optional

import zmq

from .._protocol.future_keys import is_generated
from .._protocol.lattices import FILL_LIST, is_set
from .foreign_values import noting_key
from .replica_read import ReplicaRead

#: The scheduler can do without the caches' reports, so it waits this long for one.
_REPORT_WAITS_S = (0.1,)
#: After an unanswered report, the scheduler asks for no report for this long. So one round waits once.
_REPORTS_PAUSE_S = 1.0
#: The tries of a registration or of a list of the functions. No call starts meanwhile.
REGISTRATION_WAITS_S = (0.5, 1.0, 2.0, 4.0)
#: A read gives up after this many tries in which only a minority of the replicas has answered.
_MINORITY_TRIES = 4
#: How long a silent replica comes last, and how long an unanswered report is not asked for.
_AVOIDED_S = 30.0
#: Cloudburst polls for a future without a pause, and keeps Anna from the commit that it waits for.
_POLL_PAUSE_S = 0.001
#: Even a read without any time waits this long for the store, or it could never find a value.
_LOOK_S = 0.75
_FUNCTIONS = "funcs/index-allfuncs"
#: Cloudburst's error for a request that it cannot serve now.
_NO_RESOURCES = 5
_log = logging.getLogger("aft_cloudburst")


class Unanswered(Exception):
    """Anna, or too many of a key's replicas, have not answered any try."""


class _TimeIsOver(Exception):
    """The caller of a read does not want to wait any longer."""


def _for_ever() -> Iterable[float]:
    # The waits grow, because a large value takes long.
    return itertools.chain((1.0, 2.0, 4.0, 8.0, 16.0, 32.0), itertools.repeat(64.0))


def _listed(given: Any) -> List[Any]:
    return given if isinstance(given, list) else [given]


class Replicas:
    """Wraps Anna's client. A request goes to another replica if one is silent, or lacks the key."""

    def __init__(self, client: Any) -> None:
        self._client = client
        self._choose = client._get_worker_address
        # If the client is freed as part of a cycle, pyzmq 17 waits for ever for its sockets to close.
        client._get_worker_address = types.MethodType(Replicas._address, weakref.proxy(self))
        # Its own ids begin at 0, so a restarted client could take a response to its predecessor.
        client._get_request_id = lambda: os.urandom(8).hex()
        #: When each storage thread last left a request unanswered.
        self._silent_at: Dict[str, float] = {}
        #: For each key of the running request: the replicas to ask, the current one first.
        self._asking: Dict[str, List[str]] = {}
        #: The keys of the last get, if it has found none of them.
        self._missed: Any = None

    def __getattr__(self, name: str) -> Any:
        return getattr(self._client, name)

    def get(self, keys: Any) -> Dict[str, Any]:
        """Read one key or a list of keys. ``None`` stands for a key that no living replica has."""
        if keys == self._missed:
            time.sleep(_POLL_PAUSE_S)
        found = self._get(keys, _for_ever())
        self._missed = keys if all(value is None for value in found.values()) else None
        return found

    def put(self, keys: Any, values: Any) -> Any:
        """Write one lattice value or a list of them."""
        return self._try(lambda: self._put_everywhere(keys, values), _for_ever())

    def _put_everywhere(self, keys: Any, values: Any) -> Any:
        written = self._client.put(keys, values)
        # Anna's gossip takes seconds, and the restart of the one replica would lose the value meanwhile.
        for key, value in zip(_listed(keys), _listed(values)):
            while len(self._asking.get(key, ())) > 1:
                del self._asking[key][0]
                self._client.put(key, value)
        return written

    def _get(self, keys: Any, waits_s: Iterable[float]) -> Dict[str, Any]:
        found: Dict[str, Any] = self._try(lambda: self._get_anywhere(keys), waits_s)
        return found

    def _get_anywhere(self, keys: Any) -> Dict[str, Any]:
        found: Dict[str, Any] = self._client.get(keys)
        # A replica that has restarted lacks most keys, and has only the newest members of a set.
        for key in list(found):
            while (found[key] is None or is_set(found[key])) and len(self._asking.get(key, ())) > 1:
                del self._asking[key][0]
                other = self._client.get(key)[key]
                if found[key] is None:
                    found[key] = other
                elif is_set(other):
                    found[key] = type(other)(found[key].reveal() | other.reveal())
        return found

    def _try(self, request: Callable[[], Any], waits_s: Iterable[float]) -> Any:
        for wait_s in waits_s:
            self._set_timeout(round(wait_s * 1000))
            try:
                return request()
            except zmq.Again:
                self._note_silence()
            finally:
                self._asking.clear()
                self._set_timeout(-1)
        raise Unanswered("Anna does not answer; one of its storage nodes may be dead")

    def _set_timeout(self, timeout_ms: int) -> None:
        self._client.response_puller.setsockopt(zmq.RCVTIMEO, timeout_ms)
        self._client.key_address_puller.setsockopt(zmq.RCVTIMEO, timeout_ms)

    def _address(self, key: str, pick: bool = True) -> Any:
        if not pick:
            return self._choose(key, False)
        if key not in self._asking:
            self._asking[key] = self._in_order(key)
        return next(iter(self._asking[key]), None)

    def _in_order(self, key: str) -> List[str]:
        """List the living replicas, or else the one that has been silent for longest."""
        replicas = self._replicas(key)
        if not replicas:
            return []
        return self._living(replicas) or [min(replicas, key=self._silent_at.__getitem__)]

    def _living(self, replicas: List[str]) -> List[str]:
        since = time.monotonic() - _AVOIDED_S
        return [one for one in replicas if self._silent_at.get(one, since) <= since]

    def _replicas(self, key: str) -> List[str]:
        """List the replicas in a random order, which spreads the load as Anna's client does."""
        replicas = list(self._choose(key, False) or ())
        random.shuffle(replicas)
        return replicas

    def _note_silence(self) -> None:
        for key, replicas in self._asking.items():
            self._avoid(key, replicas[:1])

    def _avoid(self, key: str, silent: Iterable[str]) -> None:
        # The key may have moved.
        self._client.address_cache.pop(key, None)
        for replica in silent:
            self._silent_at[replica] = time.monotonic()
            # A socket with 1,000 waiting requests would block.
            pusher = self._client.pusher_cache._cache.pop(replica, None)
            if pusher is not None:
                pusher.close(linger=0)


class ClientsReplicas(Replicas):
    """Reads all replicas that answer, and enough of them to see each write that a majority has."""

    #: When the running request gives up.
    _until = math.inf

    def get_before(self, key: str, until: float) -> Any:
        """Read a key. Gives ``None`` also if the store has not answered at this time."""
        self._until = until
        try:
            return self.get(key)[key]
        except _TimeIsOver:
            return None
        finally:
            self._until = math.inf

    def read(self, key: str) -> ReplicaRead:
        """Read a key. Raises ``Unanswered`` if only a minority answers, with a value that may be old."""
        read = ReplicaRead(self._client, key)
        minority_tries = 0
        for wait_s in _for_ever():
            if self._try_read(read, wait_s):
                break
            if not read.answers():
                continue
            minority_tries += 1
            # A future has no older value.
            if read.has_quorum() or is_generated(key):
                break
            if minority_tries >= _MINORITY_TRIES:
                _refuse_minority(read)
                break
        return read

    def _get(self, keys: Any, waits_s: Iterable[float]) -> Dict[str, Any]:
        return {key: noting_key(self.read(key).value(), key) for key in _listed(keys)}

    def _try_read(self, read: ReplicaRead, wait_s: float) -> bool:
        """Return whether all replicas that were needed have answered in time."""
        read.asked.clear()
        left_s = max(self._until - time.monotonic(), _LOOK_S)
        self._set_timeout(round(min(wait_s, left_s) * 1000))
        try:
            while self._ask_missing(read):
                self._silent_at.pop(read.receive(), None)
        except zmq.Again:
            self._avoid(read.key, read.asked.intersection(read.unanswered()))
            if left_s <= wait_s and not read.answers():
                raise _TimeIsOver from None
            return False
        finally:
            self._set_timeout(-1)
        return True

    def _ask_missing(self, read: ReplicaRead) -> bool:
        """Ask the replicas that the read needs. Returns whether there are any."""
        read.replicas = self._replicas(read.key)
        unanswered = read.unanswered()
        # Beyond the quorum, because a replica that has restarted is empty.
        living = self._living(unanswered)
        are_enough = len(unanswered) - len(living) <= read.may_be_silent()
        awaited = living if are_enough else unanswered
        read.ask(awaited)
        return bool(awaited)


def _refuse_minority(read: ReplicaRead) -> None:
    # The future under an `output_key` keeps polling for as long as it finds no value.
    if read.value() is not None:
        raise Unanswered(
            f"cannot read {read.key!r}: only {len(read.answers())} of its {len(read.replicas)} "
            "replicas in Anna respond, so its value may be outdated. Retry when the others are back"
        )


class _SchedulersReplicas(Replicas):
    """Gives up, so that calls go on. A report or the list of functions is then as it was read last."""

    def __init__(self, client: Any) -> None:
        super().__init__(client)
        self._last: Dict[str, Any] = {}
        #: When each report may be asked for again. The key ``None`` stands for all reports.
        self._due_at: Dict[Optional[str], float] = {}

    def get(self, keys: Any) -> Dict[str, Any]:
        # Cloudburst ends if it finds no value for the DAG of another scheduler.
        if keys != _FUNCTIONS:
            return super().get(keys)
        self._refresh(keys, REGISTRATION_WAITS_S)
        return {keys: self._last.get(keys)}

    def put(self, keys: Any, values: Any) -> Any:
        # Cloudburst stores only functions and DAGs. The name comes first, so no DAG is unlisted.
        if not keys.startswith("funcs/"):
            list_for_fill(self.put_unlisted, keys)
        return self.put_unlisted(keys, values)

    def put_unlisted(self, key: str, value: Any) -> Any:
        """Write a value that is no DAG."""
        return self._try(lambda: self._put_everywhere(key, value), REGISTRATION_WAITS_S)

    def read(self, key: str, waits_s: Iterable[float]) -> Any:
        """Read a key, with one try for each of these times."""
        return self._get(key, waits_s)[key]

    def report(self, key: str, txn_id: Optional[str] = None) -> Dict[str, Any]:
        """Read the report of a cache. The branch aft-support names a transaction."""
        now = time.monotonic()
        is_due = all(self._due_at.get(one, now) <= now for one in (key, None))
        if is_due and not self._refresh(key, _REPORT_WAITS_S):
            self._due_at.update({key: now + _AVOIDED_S, None: now + _REPORTS_PAUSE_S})
        return {key: self._last.get(key)}

    def _replicas(self, key: str) -> List[str]:
        # With a fixed order, the scheduler reads its own registrations before Anna's gossip.
        return list(self._choose(key, False) or ())

    def _refresh(self, key: str, waits_s: Iterable[float]) -> bool:
        try:
            self._last.update(self._get(key, waits_s))
        except Unanswered as error:
            _log.warning("the scheduler keeps its last value of %s: %s", key, error)
            return False
        return True


def list_for_fill(put: Callable[[str, Any], Any], key: str) -> None:
    """Let `aft anna-fill` find a key that is written to Anna directly."""
    put(FILL_LIST, import_module("anna.lattices").SetLattice({key.encode()}))


def with_failover(client_class: Any) -> Callable[..., Replicas]:
    """Wrap the class of Anna's client, for Cloudburst's client."""
    return lambda *given, **named: ClientsReplicas(client_class(*given, **named))


class SchedulersAnna:
    """The scheduler's client of Anna, which its main loop makes. The policy reads reports through it."""

    def __init__(self, store: Any) -> None:
        self._replicas: Any = None
        # The branch aft-support would wait for its sidecar, and would do so in a transaction.
        self.start = store.start
        self.commit = store.commit

    def with_failover(self, client_class: Any) -> Callable[..., Any]:
        """Wrap the class of Anna's client."""

        def connect(*given: Any, **named: Any) -> Any:
            self._replicas = _SchedulersReplicas(client_class(*given, **named))
            return self._replicas

        return connect

    def get(self, key: str, txn_id: Optional[str] = None) -> Any:
        """Read the report of a cache."""
        return self._replicas.report(key, txn_id)

    def put(self, key: str, value: Any) -> None:
        """Write a lattice directly. Raises ``Unanswered``."""
        self._replicas.put_unlisted(key, value)

    def put_listed(self, key: str, value: Any) -> bool:
        """Like `put`, for a key that backups must find. Returns whether the store has taken it."""
        list_for_fill(self._replicas.put_unlisted, key)
        written = self._replicas.put_unlisted(key, value)
        return bool(written and written[key])

    def read(self, key: str, waits_s: Iterable[float]) -> Any:
        """Read a lattice, or ``None``. Raises ``Unanswered`` after a try for each of these times."""
        return self._replicas.read(key, waits_s)


def refusing_without_anna(register: Callable[..., None], messages: Any) -> Callable[..., None]:
    """Wrap a registration, so that its caller gets an answer while Anna is silent."""

    def register_or_refuse(socket: Any, *more: Any) -> None:
        try:
            register(socket, *more)
        except Unanswered as error:
            _log.error("cannot store a function or a DAG: %s", error)
            socket.send(messages.GenericResponse(error=_NO_RESOURCES).SerializeToString())

    return register_or_refuse
