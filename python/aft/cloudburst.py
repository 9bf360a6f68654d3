"""Cloudburst on aft.

``python -m aft.cloudburst executor|scheduler`` runs Cloudburst in transactions: see docs/cloudburst.md.

For code that manages its transactions itself, `AftIpcClient` replaces Cloudburst's ``AnnaIpcClient``:

    from aft.cloudburst import AftIpcClient
    kvs = AftIpcClient(thread_id, context)

The two clients differ when something fails:

- start, commit, abort and continue have a deadline. The original waits for ever.
- A sidecar that drains or restarts is waited for, except inside a transaction.
- A late answer is never taken for the answer to the next request.
- An error from which the transaction cannot recover is raised. The original returns ``None``, and its
  caller repeats the call for ever.
"""

from __future__ import annotations

import contextlib
import logging
import os
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Protocol

from aft._flows.base import outcomes, retries
from aft._flows.base.settings import settings_for
from aft._protocol.flow import Request
from aft._protocol.replies import away, error_of
from aft._single_steps import (
    Get,
    Items,
    Put,
    Status,
    Tag,
    last_writer_wins,
    raise_if_failed,
    transaction_id_of,
)
from aft._transport.directory import IpcDir
from aft._transport.driver import Driver
from aft._transport.local import LocalTransport
from aft._wire import anna_pb2 as anna
from aft._wire import v1_pb2 as v1
from aft.errors import AftError, InvalidRequest, RetryableError, SidecarUnavailable
from aft.ids import id_of_attempt
from aft.lattices import LWWPairLattice
from aft.policy import COMMIT_DEADLINE_S, DEADLINE_S, RESTART_DEADLINE_S

__all__ = ["AftIpcClient", "Lattice"]

_log = logging.getLogger(__name__)

_TEMPORARY_ERRORS = (anna.TIMEOUT, anna.NO_SERVERS)
"""Errors of a read for which ``get`` returns ``None``: Cloudburst then repeats the read."""

_LEVEL = v1.ISOLATION_READ_ATOMIC
"""The original's executors expect no conflict, and cannot retry after one."""


class Lattice(Protocol):
    """A lattice value: Anna's, or one of `aft.lattices`."""

    def serialize(self) -> tuple[Any, int]:
        """Return the protobuf message and the number of the lattice type."""

    def reveal(self) -> Any:
        """Return the plain value."""


class AftIpcClient:
    """The key-value store as a Cloudburst executor thread sees it."""

    #: Cloudburst's base class reads this attribute. This client caches no addresses.
    address_cache = None
    #: Cloudburst reads this attribute, too. This client needs no reply address.
    response_address = ""

    def __init__(
        self,
        thread_id: int = 0,
        context: object = None,
        *,
        ipc_dir: str | os.PathLike[str] | None = None,
        deadline: float = DEADLINE_S,
        commit_deadline: float = COMMIT_DEADLINE_S,
        restart_deadline: float = RESTART_DEADLINE_S,
        lattice: Callable[[int, bytes], Lattice] | None = None,
    ) -> None:
        """Make a client for one executor thread.

        ``thread_id`` and ``context`` have no effect; Cloudburst passes them. ``lattice(timestamp,
        value)`` makes the returned values. Its default is ``anna.lattices.LWWPairLattice``, which
        Cloudburst's serializer requires, or `aft.lattices.LWWPairLattice` if Anna's client is not
        installed. The deadlines are those of `aft.Client`; `start` waits for a restart, too.
        """
        self._settings = settings_for(deadline, commit_deadline, restart_deadline=restart_deadline)
        self._transport = LocalTransport(IpcDir(ipc_dir))
        self._driver = Driver(self._transport)
        self._lattice = lattice or _installed_lattice()
        #: Attempts with a put that got no answer.
        self._with_failed_puts: set[str | None] = set()

    def start(self) -> Tag:
        """Begin a transaction. The other methods take the ``id`` of the result."""
        request = Request(begin=v1.Begin(), after=self._settings.session.commits(), isolation=_LEVEL)
        reply = self._driver.drive(retries.ask_patiently(self._settings, request))
        return Tag(reply.attempt, Status.RUNNING, reply.node)

    def continue_txn(self, tid: str, address: str, my_ip: str) -> Tag:
        """Continue a transaction that ran on the node ``address``, unless that is this node."""
        if address != my_ip:
            request = Request(attempt=tid, from_node=address, isolation=_LEVEL)
            self._driver.drive(outcomes.continue_attempt(self._settings, request, id_of_attempt(tid)))
        return Tag(tid, Status.RUNNING, address)

    def commit(self, tag: Any, ip_address: str | None = None, schedule: Any = None) -> None:
        """Commit the writes on all nodes of the schedule; raises unless they have taken effect."""
        attempt = _id_of(tag)
        if attempt in self._with_failed_puts:
            with contextlib.suppress(AftError):
                self.abort(attempt)
            raise InvalidRequest("a put was not answered, so the others must not be committed", attempt)
        addresses = _nodes(schedule) - {ip_address}
        self._commit(attempt, sorted(address for address in addresses if address))

    def _commit(self, attempt: str, nodes: list[str]) -> None:
        request = Request(attempt=attempt, commit=v1.Commit(nodes=nodes), isolation=_LEVEL)
        id = id_of_attempt(attempt)  # noqa: A001
        reply = self._driver.drive(outcomes.decide(self._settings, request, id, None))
        if reply.state != v1.STATE_COMMITTED:
            raise error_of(reply, id, attempt)
        outcomes.note_commit(self._settings, reply)

    def abort(self, tag: Any) -> None:
        """Abort the transaction; raises unless the outcome is ABORTED."""
        attempt = _id_of(tag)
        self._driver.drive(outcomes.abort(self._settings, attempt, id_of_attempt(attempt)))
        self._with_failed_puts.discard(attempt)

    def get(self, keys: str | Sequence[str], txn_id: str | None = None) -> dict[str, Lattice | None]:
        """Read keys.

        ``None`` stands for a key without a value and, as in the original, for a key that could not be
        read in time. Raises if the transaction has ended.
        """
        wanted = _as_list(keys)
        try:
            items = self._ask(Get(txn_id, list(dict.fromkeys(wanted))))
        except SidecarUnavailable as error:
            _log.error("Unexpected error while requesting keys %s: %s.", wanted, error)
            return dict.fromkeys(wanted)
        return {key: self._value(items, key, txn_id) for key in wanted}

    def put(
        self,
        keys: str | Sequence[str],
        values: Lattice | bytes | Sequence[Lattice | bytes],
        txn_id: str | None = None,
    ) -> dict[str, bool]:
        """Write keys. The result is ``False`` for each key if no answer arrives in time.

        After a missing answer, this client refuses to commit the transaction. Other errors are raised.
        """
        names = _as_list(keys)
        writes = {name: _serialized(value) for name, value in zip(names, _as_list(values), strict=True)}
        try:
            self._settings.session.add(self._ask(Put(txn_id, writes)).token)
        except InvalidRequest:
            raise
        except BaseException as error:
            # The sidecar may hold some of the writes.
            self._with_failed_puts.add(txn_id)
            if not isinstance(error, SidecarUnavailable):
                raise
            _log.error("Request for %s timed out: %s.", names, error)
            return dict.fromkeys(names, False)
        return dict.fromkeys(names, True)

    def causal_get(self, *_: object, **__: object) -> None:
        """Refuse causal consistency: transactions replace it."""
        raise NotImplementedError("aft serves last-writer-wins values in transactions, not causal ones")

    causal_put = causal_get

    def close(self) -> None:
        """Close the connections."""
        self._driver.close()

    def _ask(self, step: Get | Put) -> Items:
        """Send a single step, which can hold lattice values. Without an attempt, wait for restarts."""
        settings, has_waited = self._settings, False
        until = settings.clock() + (settings.restart_deadline_s if step.attempt is None else 0)
        while True:
            try:
                return self._ask_once(step)
            except RetryableError as error:
                time.sleep(retries.restart_pause_s(settings, error, until, has_waited))
                has_waited = True

    def _ask_once(self, step: Get | Put) -> Items:
        try:
            items = self._transport.ask(step, self._settings.deadline_s)
        except SidecarUnavailable as error:
            error.id = transaction_id_of(step.attempt)
            # A put without a transaction commits by itself.
            if error.sent and isinstance(step, Put) and step.attempt is None:
                raise
            raise away(error) from error.__cause__
        if isinstance(step, Put):
            raise_if_failed(items, step.writes, step.attempt)
        return items

    def _value(self, items: Items, key: str, txn_id: str | None) -> Lattice | None:
        item = items.by_key.get(key)
        error = items.error if item is None else item.error
        if error in _TEMPORARY_ERRORS:
            return None
        raise_if_failed(items, [key], txn_id)
        value = items.by_key[key]
        return None if value.value is None else self._lattice(value.timestamp, value.value)


def _installed_lattice() -> Callable[[int, bytes], Lattice]:
    try:
        from anna.lattices import LWWPairLattice as AnnaLattice
    except ImportError:
        return LWWPairLattice
    lattice: Callable[[int, bytes], Lattice] = AnnaLattice
    return lattice


def _id_of(tag: Any) -> str:
    """Give the attempt id of a tag, or of any object with an ``id``, or the id itself."""
    attempt = tag if isinstance(tag, str) else tag.id
    if not isinstance(attempt, str):
        raise TypeError(f"a transaction's id must be a str, not {type(attempt).__name__}")
    return attempt


def _nodes(schedule: Any) -> set[str | None]:
    """List the addresses, without ports, of all nodes in a DAG's schedule."""
    locations: Mapping[str, str] = {} if schedule is None else schedule.locations
    return {locations[function].split(":")[0] for function in locations}


def _as_list(one_or_many: Any) -> list[Any]:
    return one_or_many if isinstance(one_or_many, list) else [one_or_many]


def _serialized(value: Any) -> tuple[anna.LatticeType, bytes]:
    if isinstance(value, bytes):
        return last_writer_wins(value)
    message, lattice_type = value.serialize()
    return lattice_type, message.SerializeToString()


if __name__ == "__main__":
    from aft_cloudburst.__main__ import main

    main("python -m aft.cloudburst")
