"""Keeps a client from hanging on a dead storage node or a restarted scheduler, and from old values.

Anna's own client asks one replica, and has no timeout. A scheduler poses as a single replica.
"""

import itertools
import math
import os
import random
import re
import time
import types
import weakref
from typing import Any, Callable, Dict, Iterable, List

import zmq

from .foreign_values import noting_key
from .replica_read import ReplicaRead

#: A read gives up after this many tries in which only a minority of the replicas has answered.
_MINORITY_TRIES = 4
#: How long a silent replica comes last.
_AVOIDED_S = 30.0
#: Cloudburst polls for a future without a pause, and keeps Anna from the commit that it waits for.
_POLL_PAUSE_S = 0.001
#: Even a read without any time waits this long for the store, or it could never find a value.
_LOOK_S = 0.75
#: Anna's client would keep the address of each future that it has ever read.
_ADDRESSES_MAX = 1000
#: The key of a future, with and without a TTL.
_FUTURE = re.compile(r"aft-future-.*|.{13}-8af7-.{17}")


class Unanswered(Exception):
    """Too many of a key's replicas have not answered any try."""


class _TimeIsOver(Exception):
    """The caller of a read does not want to wait any longer."""


def _for_ever() -> Iterable[float]:
    # The waits grow, because a large value takes long.
    return itertools.chain((1.0, 2.0, 4.0, 8.0, 16.0, 32.0), itertools.repeat(64.0))


def _listed(given: Any) -> List[Any]:
    return given if isinstance(given, list) else [given]


class Replicas:
    """Wraps Anna's client. A read sees each write that a majority of the replicas has."""

    def __init__(self, client: Any) -> None:
        self._client = client
        self._choose = client._get_worker_address
        # If the client is freed as part of a cycle, pyzmq 17 waits for ever for its sockets to close.
        client._get_worker_address = types.MethodType(Replicas._address, weakref.proxy(self))
        # Its own ids begin at 0, so a restarted client could take a response to its predecessor.
        client._get_request_id = lambda: os.urandom(8).hex()
        #: When each storage thread last left a request unanswered.
        self._silent_at: Dict[str, float] = {}
        #: For each key of the running put: the replicas to ask, the current one first.
        self._asking: Dict[str, List[str]] = {}
        #: The keys of the last get, if it has found none of them.
        self._missed: Any = None
        #: When the running read gives up.
        self._until = math.inf

    def __getattr__(self, name: str) -> Any:
        return getattr(self._client, name)

    def get(self, keys: Any) -> Dict[str, Any]:
        """Read one key or a list of keys. ``None`` stands for a key that no living replica has."""
        if keys == self._missed:
            time.sleep(_POLL_PAUSE_S)
        found = {key: noting_key(self._read(key).value(), key) for key in _listed(keys)}
        self._missed = keys if all(value is None for value in found.values()) else None
        return found

    def put(self, keys: Any, values: Any) -> Any:
        """Write one lattice value or a list of them."""
        for wait_s in _for_ever():
            self._set_timeout(round(wait_s * 1000))
            try:
                return self._put_everywhere(keys, values)
            except zmq.Again:
                self._note_silence()
            finally:
                self._asking.clear()
                self._set_timeout(-1)
        raise AssertionError("the waits have no end")

    def _put_everywhere(self, keys: Any, values: Any) -> Any:
        written = self._client.put(keys, values)
        # Anna's gossip takes seconds, and the restart of the one replica would lose the value meanwhile.
        for key, value in zip(_listed(keys), _listed(values)):
            while len(self._asking.get(key, ())) > 1:
                del self._asking[key][0]
                self._client.put(key, value)
        return written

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
        addresses = self._client.address_cache
        if len(addresses) >= _ADDRESSES_MAX and key not in addresses:
            del addresses[next(iter(addresses))]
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

    def get_before(self, key: str, until: float) -> Any:
        """Read a key. Gives ``None`` also if the store has not answered at this time."""
        self._until = until
        try:
            return self.get(key)[key]
        except _TimeIsOver:
            return None
        finally:
            self._until = math.inf

    def _read(self, key: str) -> ReplicaRead:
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
            if read.has_quorum() or _FUTURE.fullmatch(key):
                break
            if minority_tries >= _MINORITY_TRIES:
                _refuse_minority(read)
                break
        return read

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


def with_failover(client_class: Any) -> Callable[..., Replicas]:
    """Wrap the class of Anna's client."""
    return lambda *given, **named: Replicas(client_class(*given, **named))
