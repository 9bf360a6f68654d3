"""The part of one function in a transaction.

A call carries its transaction as far as it can: the triggers have its writes, and the pins of its reads.
No sidecar holds an attempt then, and one request commits. A call that outgrows this opens an attempt.
"""

import contextlib
import threading
from typing import Any, Dict, Optional, Sequence

from . import _messages as wire
from ._copies import Copies
from ._errors import AlreadyCommitted, OtherLattice, OutcomeUnknown, Refused, SidecarAway, TemporaryError
from ._futures import add_change
from ._plan import RUNNING, Handover, Plan
from ._session import UNTOLD, Session, decode
from ._sidecar import END_S, OUTCOME_S, Sidecar, add_get, request_after

#: The sidecar publishes the key that this one names after the commit's other keys. Without a name, it
#: publishes all keys before it acknowledges the commit.
_ANSWER_KEY = "_aft.cloudburst/answer"
#: The request of a commit may write such keys, and a function may not.
_RESERVED = "_aft"
#: The largest result that the sidecar stores with a commit. A larger one gets a key.
_RESULT_BYTES_MAX = 1 << 20
#: Twice the sidecar's default retry window.
_RESULT_TTL_MS = 4 * 3600 * 1000
#: Writes wait in the executor up to these limits.
_WAITING_BYTES_MAX, _WAITING_KEYS_MAX = 1 << 20, 64
#: Writes travel in a trigger up to this size.
_CARRIED_BYTES_MAX = 64 << 10


class Transaction:
    """All methods may be called by threads of the function, and `keep_alive` by any thread."""

    def __init__(
        self, sidecar: Sidecar, plan: Plan, before: Handover, copies: Optional[Copies] = None
    ) -> None:
        self._sidecar, self._copies = sidecar, copies
        self.plan = plan
        #: The session tokens of the commits that the call must read.
        self.after = self._first_after = before.after
        #: The commits that this function has made outside of the transaction.
        self._outside: Optional[Session] = None
        self._pins, self._began_ns = dict(before.pins), before.began_ns
        self._attempt, self._node, self.has_written = before.attempt, before.node, before.has_written
        #: Whether other functions rely on the reads.
        self._is_shared = bool(before.attempt or before.pins) or plan.has_branches
        #: Whether this node may lack commits that the call must read, and that no token names.
        self._is_behind = UNTOLD in before.after
        #: Whether the attempt runs on this node.
        self.is_here = False
        self._is_over = False
        self._waiting = dict(before.writes)
        self._waiting_bytes = sum(map(len, self._waiting.values()))
        self._is_forked = False
        self._lock = threading.RLock()

    def must_read(self, token: bytes) -> None:
        """Let the later functions of the call read a commit of this function."""
        with self._lock:
            self._outside = self._outside or Session()
            self._outside.add(token)
            self.after = [*self._first_after, *self._outside.tokens()]

    def open(self) -> None:
        """Begin the attempt, or continue it on this node. Raises ``AlreadyCommitted`` for a replay."""
        with self._lock:
            if not self.is_here:
                response = self._ask(self._request())
                if self.plan.fingerprint and response.id not in ("", self.plan.transaction_id):
                    self._look_for_released_commit()

    def join(self, branches: Sequence[Handover]) -> None:
        """Merge the branches that meet at this function."""
        nodes = list(dict.fromkeys(branch.node for branch in branches))
        for node in nodes if len(nodes) > 1 else ():
            self._node, self.is_here = node, False
            self.open()

    def get(self, keys: Sequence[str], known: Dict[str, int]) -> Dict[str, Any]:
        """Read keys. Each result is an ``Entry``, without its value if ``known`` has its version."""
        with self._lock:
            found = {key: wire.Entry(value=self._waiting[key]) for key in keys if key in self._waiting}
            wanted = [key for key in keys if key not in found]
            try:
                found.update(self._read(wanted, known))
            except OtherLattice:
                found.update((one.key, one) for one in self._sidecar.get(wanted) if one.lattice)
                found.update(self._read([key for key in wanted if key not in found], known))
            return found

    def put(self, key: str, value: bytes) -> None:
        """Write a key."""
        with self._lock:
            if self._waiting_bytes + len(value) > _WAITING_BYTES_MAX:
                self.flush()
            self._waiting[key] = value
            self._waiting_bytes += len(value)
            self.has_written = True
            is_full = self._waiting_bytes > _WAITING_BYTES_MAX or len(self._waiting) >= _WAITING_KEYS_MAX
            if is_full or self._is_forked:
                self.flush()

    def flush(self) -> None:
        """Hand the waiting writes to the sidecar."""
        with self._lock:
            if self._waiting:
                request = self._request()
                self._add_waiting(request)
                self._ask(request)
                self._waiting, self._waiting_bytes = {}, 0

    def start_over(self) -> bool:
        """Before the function has run: drop its reads. ``False`` if other functions rely on them."""
        with self._lock:
            if self._is_shared:
                return False
            self.end("abort")
            self._attempt = self._node = ""
            self._pins, self._began_ns = {}, 0
            self.is_here = self._is_over = False
            return True

    def prepare(self) -> None:
        """Send all that cannot travel with the commit."""
        with self._lock:
            if self._has_reserved_key() or (self._needs_attempt() and not self.is_here):
                self.flush()
                self.open()

    def before_fork(self) -> None:
        """Let a child of the function use the attempt. Neither process sees the other's memory."""
        with self._lock:
            self.open()
            self.flush()
            self._is_forked = self.has_written = True

    def in_child(self) -> None:
        """Replace the lock, which a thread of the parent may have held."""
        self._lock = threading.RLock()

    def keep_alive(self) -> None:
        """Tell the sidecar that the function still runs. Its next request meets any failure again."""
        with self._lock, contextlib.suppress(TemporaryError, Refused):
            if self._attempt and not self._is_over:
                self._ask(self._request())

    def hand_over(self) -> Handover:
        """End this part, and say how the next function goes on."""
        with self._lock:
            # Only the sidecars can merge the writes of branches.
            is_large = self._waiting_bytes > _CARRIED_BYTES_MAX
            if self._waiting and (self.plan.has_branches or is_large or self._has_reserved_key()):
                self.flush()
            self._is_over = True
            return self.handover()

    def handover(self) -> Handover:
        """Say how a function goes on from here."""
        place = self._attempt, self._node, self.has_written
        return Handover(RUNNING, self.after, *place, None, self._waiting, self._pins, self._began_ns)

    def commit(self, result: bytes, future_key: str, has_other_writes: bool) -> bytes:
        """Commit, and return the session token. Only a call with an id stores ``result``."""
        with self._lock:
            self.prepare()
            # The reply may be lost, so the id must be known before.
            new_id = "" if self._attempt else self._sidecar.take_id()
            if not new_id:
                self.open()
            self._is_over = True
            request = self._commit_request(result)
            if new_id:
                request.once.id, request.once.is_generated, request.wants_id = new_id, True, True
            if has_other_writes:
                request.steps.add().put.changes.add(key=_ANSWER_KEY, value=future_key.encode())
            try:
                token: bytes = self._ask(request, OUTCOME_S).token
            except (OutcomeUnknown, SidecarAway) as error:
                transaction_id = self.plan.transaction_id or new_id or self._attempt.partition(".")[0]
                self.plan = self.plan._replace(transaction_id=transaction_id, is_in_doubt=True)
                raise OutcomeUnknown(str(error)) from None
            except Refused:
                self._is_over = False
                raise
            return token

    def end(self, how: str) -> None:
        """End an attempt without effect, by ``commit`` or ``abort``, if the sidecar answers."""
        with self._lock, contextlib.suppress(TemporaryError, Refused):
            was_over, self._is_over = self._is_over, True
            if self._attempt and not was_over:
                request = self._request()
                getattr(request, how).SetInParent()
                self._sidecar.ask(request, END_S)

    def _read(self, keys: Sequence[str], known: Dict[str, int]) -> Dict[str, Any]:
        if not keys:
            return {}
        carries = not self._attempt and self.plan.carries_reads
        copies = self._copies if carries and not self._is_behind else None
        found = copies and copies.read(keys, known, self.after, self._pins)
        if found:
            return found
        request = self._request()
        add_get(request, keys, [known.get(key, 0) for key in keys] if known else ())
        if carries:
            request.view.ends = True
        if self._is_behind:
            request.fresh = True
        response = self._ask(request)
        self._is_behind, entries = False, list(response.results[0].entries)
        if not self._attempt:
            view = response.view
            self._pins.update(zip(keys, view.pins))
            self._began_ns = view.began_ns
        if copies:
            copies.note(entries)
        return dict(zip(keys, entries))

    def _needs_attempt(self) -> bool:
        is_unsure = self._pins and not self._sidecar.knows_views
        return bool(self._attempt or self.plan.transaction_id or is_unsure)

    def _has_reserved_key(self) -> bool:
        return any(key.startswith(_RESERVED) for key in self._waiting)

    def _add_waiting(self, request: Any) -> None:
        if self._waiting:
            changes = request.steps.add().put.changes
            for key, value in self._waiting.items():
                add_change(changes, key, value)

    def _request(self) -> Any:
        if self.is_here:
            return wire.TransactRequest(attempt=self._attempt)
        if self._attempt:
            return wire.TransactRequest(attempt=self._attempt, from_node=self._node)
        request = request_after(self.after)
        request.begin.SetInParent()
        if self._pins:
            view = request.view
            view.pins.extend(self._pins.values())
            view.began_ns = self._began_ns
            # The function that has read first on this node has waited for the log already.
            request.fresh = request.fresh and self._is_behind
        self._name(request)
        return request

    def _name(self, request: Any) -> None:
        if self.plan.transaction_id:
            request.once.id, request.once.fingerprint = (
                self.plan.transaction_id,
                decode(self.plan.fingerprint),
            )

    def _commit_request(self, result: bytes) -> Any:
        request = self._request()
        request.reserved = True
        request.commit.SetInParent()
        self._name(request)
        self._add_waiting(request)
        stored = request.commit.result
        if self.plan.transaction_id and len(result) <= _RESULT_BYTES_MAX:
            stored.format, stored.value = wire.RESULT_FORMAT_BYTES, result
        elif self.plan.transaction_id:
            stored.format = wire.RESULT_FORMAT_NOT_STORED
            request.steps.add().put.changes.add(
                key=_result_key(self.plan), value=result, ttl_ms=_RESULT_TTL_MS
            )
        return request

    def _ask(self, request: Any, *timeout_s: float) -> Any:
        response = self._sidecar.ask(request, *timeout_s)
        if response.replayed:
            has_result = response.result.format == wire.RESULT_FORMAT_BYTES
            raise AlreadyCommitted(response.token, response.result.value if has_result else None)
        if self.is_here or request.HasField("commit") or response.view.ends:
            return response
        self._attempt, self._node, self.is_here = response.attempt, response.node, True
        pins, self._pins = self._pins, {}
        if pins and not response.HasField("view"):
            raise TemporaryError("the sidecar is older than this executor, and ignores earlier reads")
        return response

    def _look_for_released_commit(self) -> None:
        """Release 0.2.0 had other successors of an aborted id. Only its result tells of its commit."""
        request = self._request()
        request.reserved = True
        add_get(request, [_result_key(self.plan)], ())
        entry = self._ask(request).results[0].entries[0]
        if entry.HasField("value"):
            raise AlreadyCommitted(b"", entry.value)


def large_result(sidecar: Sidecar, plan: Plan, after: Sequence[str]) -> Optional[bytes]:
    """Read a result that has a key of its own. Release 0.2.0 has stored all results in that way."""
    request = request_after(after)
    request.reserved = True
    add_get(request, [_result_key(plan)], ())
    entry = sidecar.ask(request).results[0].entries[0]
    return entry.value if entry.HasField("value") else None


def _result_key(plan: Plan) -> str:
    return f"_aft.cloudburst/{plan.name}"
