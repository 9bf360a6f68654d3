"""The part of one function in a transaction.

The triggers of a call have its tokens. A function that reads or writes goes on from them in an attempt
of its own, which ends in the next token or in the commit. No sidecar holds anything between functions.
"""

import contextlib
import threading
import time
from typing import Any, Dict, List, Optional, Sequence, Set

from .._protocol import wire
from .._protocol.backoff import ANSWER_S, OUTCOME_S
from .._protocol.call_context import RUNNING, CallContext, CallId, Handover
from .._protocol.errors import (
    Abandoned,
    AlreadyCommitted,
    IdReused,
    Refused,
    TemporaryError,
)
from .._protocol.future_keys import add_change
from .._protocol.session_tokens import UNTOLD, Session, decode
from .._protocol.try_summary import UNKNOWN_KEYS, TrySummary, digest_of, long_digest_of
from .._sidecar.read_cache import KEYS_MAX, Copies, versions_after
from .._sidecar.requests import (
    COMMITS_BEGIN,
    END_S,
    Sidecar,
    add_get,
    add_seal,
    has_value,
    request_after,
    token_in,
)
from .prepared_commit import FORWARD, PreparedCommit, check_replay
from .read_write_set import ReadWriteSet
from .recent_reads import RecentReads
from .repeatable_reads import PlainValues
from .sets.buffered import BufferedSets
from .sets.immediate import ImmediateSets
from .sets.sets import BranchLink, Scope, Sets

#: The sidecar publishes the key that this one names after the commit's other keys. Without a name, it
#: publishes all keys before it acknowledges the commit.
_ANSWER_KEY = "_aft.cloudburst/answer"
#: The request of a commit may write such keys, and a function may not.
_RESERVED = "_aft"
#: The largest result that the sidecar stores with a commit. A larger one gets a key.
_RESULT_BYTES_MAX = 1 << 20
#: The sidecar's default for `--id-lifetime`, so that a repeated call still finds its result.
_RESULT_TTL_MS = 24 * 3600 * 1000
#: Writes wait in the executor up to these limits.
_WAITING_BYTES_MAX, _WAITING_KEYS_MAX = 1 << 20, 64
#: A sidecar before 0.6.0 would ignore tokens. It refuses a request that also names this attempt.
_NO_ATTEMPT = "tokens"
#: The name of a step has at most 200 bytes, and a character at most 4.
_NAME_CHARACTERS_MAX = 45


class EarlierCommits:
    """The commits that a function must read, and whose tokens it lacks. This class stands for none."""

    @property
    def are_pending(self) -> bool:
        """Whether a later get or put may still have to wait for one of them."""
        return False

    def wait_for(self, keys: Sequence[str]) -> List[str]:
        """Wait for those that write one of these keys, and give the session tokens that they need."""
        return []

    def before_fork(self) -> None:
        """Wait for those that a child could not wait for."""


_NO_LINK = BranchLink()
_NO_COMMITS = EarlierCommits()


class Transaction:
    """All methods may be called by threads of the function, and `keep_alive` by any thread."""

    def __init__(
        self,
        sidecar: Sidecar,
        context: CallContext,
        before: Handover,
        copies: Optional[Copies] = None,
        is_last: bool = True,
        function: str = "",
        link: BranchLink = _NO_LINK,
        earlier: EarlierCommits = _NO_COMMITS,
    ) -> None:
        self._link = link
        self._earlier = earlier
        self._function = function
        #: When the scheduler placed the try, in seconds on its wall clock. Only a DAG knows that.
        self.placed_at = float("inf")
        self._sidecar, self._before, self._is_last = sidecar, before, is_last
        self._copies = copies if context.may_use_copies else None
        self.context = context
        #: The session tokens of the commits that the call must read.
        self.after = before.after
        #: The commits that this function has waited for, or has made outside of the transaction.
        self._outside: Optional[Session] = None
        self._tokens, self._versions = before.tokens, before.versions
        self.has_written = before.has_written
        self._attempt = ""
        self._is_over = False
        #: The writes that the sidecar has not got yet. ``None`` stands for a deletion.
        self._waiting: Dict[str, Optional[bytes]] = {}
        self._waiting_bytes = 0
        self._deleted: Set[int] = set()
        self._is_forked = False
        self._recent = RecentReads()
        self._keys_used = ReadWriteSet(before.summary, keeps_names=context.needs_commit_permission)
        #: What the try has done, but for the keys, the sets and the plain values of this function.
        self._summary = before.summary
        self._plain = self._inherited_values()
        #: Whether the result of the call is among the members, and so needs no put.
        self.has_result_in_set = False
        #: The id of the commit, from `prepare` on.
        self._commit_id = ""
        self._lock = threading.RLock()
        self._sets: Optional[Sets] = None
        if before.summary.has_sets or context.retry.orphaned_members:
            self._sets = self.sets

    @property
    def sets(self) -> Sets:
        """Is made at its first use, since most calls have no set."""
        with self._lock:
            if self._sets is None:
                kind = BufferedSets if self.context.needs_commit_permission else ImmediateSets
                scope = Scope(
                    self._sidecar,
                    self._link,
                    self.context,
                    self._summary,
                    self._function,
                    self._keys_used,
                    lambda: self.after,
                    self._follow_merge,
                )
                self._sets = kind(scope, self._lock)
            return self._sets

    def summary(self) -> TrySummary:
        """Say what the try has done so far."""
        summary = self._summary._replace(
            written=self._keys_used.written,
            read=self._keys_used.read,
            names=self._keys_used.names,
            deleted=self._summary.deleted | self._deleted,
            plain_values=dict(self._plain.serialized) if self._plain else {},
        )
        return self._sets.added_to(summary) if self._sets else summary

    def note_side_effect(self) -> None:
        """Take note that the function does what no abort undoes."""
        with self._lock:
            self._summary = self._summary._replace(has_side_effects=True)

    @property
    def is_branch(self) -> bool:
        """Whether another function of the call may run beside this one."""
        return self.context.shape.has_branches and not self._is_last

    def has_put(self, key: str) -> bool:
        """Whether the try may have written a key."""
        return not self._keys_used.unwritten([key])

    def is_behind(self, entries: Dict[str, Any]) -> bool:
        """Whether this function prefers old versions, but has got one that is younger than its try."""
        return self._has_version_after(self.placed_at, entries)

    def follow_new_keys(self, entries: Dict[str, Any]) -> None:
        """Let a branch read on as if it had polled a key, if the key has appeared during the try."""
        if self._before.summary.began_at and self._has_version_after(self._summary.began_at, entries):
            self.catch_up()

    def _has_version_after(self, moment: float, entries: Dict[str, Any]) -> bool:
        # After a disagreement, the branches must stay with the same versions.
        if not self.is_branch or self._summary.has_waited or self.context.retry.unstable_keys:
            return False
        unwritten = self._keys_used.unwritten(list(entries))
        return any(entries[key].timestamp_ns > moment * 1e9 for key in unwritten)

    def catch_up(self) -> None:
        """Let this function and the later ones read all that was committed until now."""
        with self._lock:
            # An attempt chooses its versions in one way. The child of a fork needs it to stay.
            if self._attempt and not self._is_forked:
                self._seal()
            self._summary = self._summary._replace(has_waited=True)
            # No copies may serve this function or a later one.
            self._copies = self._versions = None
            self._recent.clear()

    def must_read(self, token: bytes) -> None:
        """Let the later functions of the call read a commit of this function."""
        if not token:
            return
        with self._lock:
            self._outside = self._outside or Session()
            self._outside.add(token)
            self.after = [*self._before.after, *self._outside.tokens()]

    def follow_commits(self, keys: Sequence[str]) -> None:
        """Before a get or a put: let the sidecar learn the earlier commits that write these keys."""
        with self._lock:
            tokens = self._earlier.wait_for(keys)
            if not tokens:
                return
            for token in set(tokens) - {UNTOLD, *self.after}:
                self.must_read(decode(token))
            if UNTOLD in tokens:
                self.catch_up()
            # An attempt that has begun takes late tokens only in this way, and then reads the newest
            # versions. Otherwise a branch would go on with those from the start of its try.
            if self._attempt or self._tokens or UNTOLD in tokens:
                self.open()
                request = request_after(tokens)
                request.attempt = self._attempt
                self._ask(request)

    def open(self) -> None:
        """Begin the attempt, and so join the branches. Raises ``AlreadyCommitted`` for a replay."""
        with self._lock:
            if not self._attempt:
                is_first = not self._tokens
                response = self._ask(self._request())
                if (
                    is_first
                    and self.context.ids.fingerprint
                    and response.id != self.context.ids.transaction_id
                ):
                    self._look_for_released_commit()
                if is_first and self.context.retry.doubted_future:
                    self._look_for_future()

    def read_unstable_keys(self) -> None:
        """Before the first function runs: read the keys about which the branches have disagreed."""
        self.get(self.context.retry.unstable_keys, {})

    def share(self) -> Handover:
        """Before the first function runs: make the token from which all sources go on."""
        with self._lock:
            self._seal()
            self._before = self._handover()
            return self._before

    def get(self, keys: Sequence[str], known: Dict[str, int]) -> Dict[str, Any]:
        """Read keys. Each result is an ``Entry``, without its value if ``known`` has its version."""
        with self._lock:
            self.follow_commits(keys)
            found = {key: wire.Entry(value=self._waiting[key]) for key in keys if key in self._waiting}
            if self.context.needs_commit_permission:
                self._keys_used.note_reads([key for key in keys if key not in found])
            if self._sets:
                self._sets.before_get([key for key in keys if key not in found])
            if self._plain is not None:
                found.update(self._plain.read(self._keys_used.unwritten(keys)))
                # Other executors may lack the value that this one knows.
                known = {key: version for key, version in known.items() if version >= COMMITS_BEGIN}
            found.update(self._read([key for key in keys if key not in found], known))
            # A missing key may become a set.
            sets = {key: entry for key, entry in found.items() if entry.lattice or not has_value(entry)}
            if sets:
                found.update(self.sets.follow_get(sets))
            return found

    def put(self, key: str, value: bytes) -> None:
        """Write a key."""
        self._sidecar.check_size(value)
        with self._lock:
            # The commit must get a later timestamp than the earlier ones of this key.
            self.follow_commits([key])
            # From now on, gets of the key must give this value.
            if self._sets and key in self._sets.buffered:
                self._sets.merge()
            self._write(key, value)

    def delete(self, key: str) -> None:
        """Remove the value or the set of a key."""
        with self._lock:
            self.follow_commits([key])
            if self._sets:
                self._sets.forget(key)
            self._deleted.add(long_digest_of(key))
            self._write(key, None)

    def has_deleted(self, key: str) -> bool:
        """Whether this function or one before it has deleted a key."""
        earlier = self._summary.deleted
        return bool(self._deleted or earlier) and any(
            long_digest_of(key) in digests for digests in (self._deleted, earlier)
        )

    def _write(self, key: str, value: Optional[bytes]) -> None:
        size = len(value or b"")
        if self._waiting_bytes + size > _WAITING_BYTES_MAX:
            self.flush()
        self._recent.forget(key)
        # A function's signal handler may interrupt this, and must leave no value that is not noted.
        self.has_written = True
        self._keys_used.note_write(key)
        self._waiting[key] = value
        self._waiting_bytes += size
        is_full = self._waiting_bytes > _WAITING_BYTES_MAX or len(self._waiting) >= _WAITING_KEYS_MAX
        if is_full or self._is_forked:
            self.flush()

    def has_just_put(self, key: str) -> bool:
        """Whether a value of this key waits in the executor."""
        return self._waiting.get(key) is not None

    def has_read_set(self, key: str) -> bool:
        """Whether this function has found a set under a key."""
        return self._sets is not None and key in self._sets.seen

    @property
    def has_members(self) -> bool:
        """Whether members wait for the commit."""
        return self._sets is not None and bool(self._sets.buffered)

    def merge_members(self) -> None:
        """See `Sets.merge`."""
        if self._sets:
            self._sets.merge()

    def check_members(self) -> None:
        """Before the call ends: raise an error if its merged members keep it from committing."""
        if self._sets:
            self._sets.check_merged_members()
            # Only a commit lets the store check a set that this call has read and extended.
            self.has_written = self.has_written or self._sets.needs_commit

    def flush(self) -> None:
        """Hand the waiting writes to the sidecar."""
        with self._lock:
            if self._waiting:
                self._ask(self._with_waiting(self._request()))
                self._waiting, self._waiting_bytes = {}, 0

    def start_over(self) -> bool:
        """Before the function has run: drop its reads. Returns whether the call has no others."""
        with self._lock:
            self.end("abort")
            self._tokens, self._versions = self._before.tokens, self._before.versions
            self._attempt, self._is_over = "", False
            self._recent.clear()
            self._plain = self._inherited_values()
            return not self._tokens

    def prepare(
        self, result: bytes, future_key: str, has_other_writes: bool, is_guarded: bool
    ) -> PreparedCommit:
        """Send all that cannot travel with the commit, and make it. Only an id stores ``result``."""
        with self._lock:
            if any(key.startswith(_RESERVED) for key in self._waiting):
                self.flush()
            # The reply to the commit may be lost, so the id must be known before.
            new_id = "" if self._attempt or self.context.ids.transaction_id else self._sidecar.take_id()
            if not new_id:
                self.open()
            self._commit_id = (
                self.context.ids.transaction_id or new_id or self._attempt.partition(".")[0]
            )
            request = self._commit_request(result)
            if is_guarded:
                request.isolation = wire.ISOLATION_UPDATE_ATOMIC
            if not self._attempt:
                request.once.id = self._commit_id
                request.once.is_generated = request.wants_id = True
            if has_other_writes:
                request.steps.add().put.changes.add(key=_ANSWER_KEY, value=future_key.encode())
            return PreparedCommit(self._commit_id, self._attempt, request.SerializeToString())

    def before_fork(self) -> None:
        """Let a child of the function use the attempt. Neither process sees the other's memory."""
        with self._lock:
            self._earlier.before_fork()
            self.open()
            self.flush()
            self.sets.before_fork()
            self._is_forked = self.has_written = True
            self._versions = None
            self._keys_used.note_update(UNKNOWN_KEYS)

    def in_child(self) -> None:
        """Replace the lock, which a thread of the parent may have held."""
        self._lock = threading.RLock()
        self.sets.lock = self._lock

    def keep_alive(self) -> None:
        """Let the sidecars keep the versions of a long function. It meets any failure again itself."""
        with self._lock, contextlib.suppress(TemporaryError, Refused, AlreadyCommitted):
            is_ending = self._is_over or self._commit_id
            if (self._attempt or self._tokens) and not is_ending:
                self._ask(self._request())
            elif not (is_ending or self.has_written or self.summary().updated):
                # A long function may report its progress in a set. So far, nothing can make it lose.
                self.merge_members()

    def hand_over(self) -> Handover:
        """End this part, and say how the next function goes on."""
        with self._lock:
            if self._sets:
                self._sets.before_handover(self.has_written)
            # Branches can be joined only if they go on from one token.
            needs_token = self.context.shape.has_branches or self.context.ids.transaction_id
            if self._attempt or self._waiting or (needs_token and not self._tokens):
                self._seal()
            self._is_over = True
            return self._handover()

    def end(self, how: str) -> None:
        """End the attempt without effect, by ``commit`` or ``abort``, if the sidecar answers."""
        with self._lock, contextlib.suppress(TemporaryError, Refused):
            was_over, self._is_over = self._is_over, True
            if self._attempt and not was_over:
                # The last sink decides about the call, so parallel functions go on.
                request = wire.TransactRequest(attempt=self._attempt, keep_open=how == "abort")
                getattr(request, how).SetInParent()
                self._sidecar.ask(request, END_S)

    def _follow_merge(self, token: bytes) -> None:
        """Let later functions and calls read a merge that was a commit of its own."""
        self._link.tell_commit(token)
        self.must_read(token)

    def _handover(self) -> Handover:
        return Handover(
            RUNNING, self.after, self._tokens, self.has_written, None, self._versions, self.summary()
        )

    def _inherited_values(self) -> Optional[PlainValues]:
        if not self.context.retry.unstable_keys:
            return None
        # The patience grows, so that also a long function with many reads of a key gets through.
        return PlainValues(self._before.summary.plain_values, timeout_s=self.context.retry.failures**2)

    def _seal(self) -> None:
        request = self._with_waiting(self._request())
        add_seal(request, self._sidecar.token_chars_max(self.context.shape.widest_join))
        self._tokens = (token_in(self._ask(request, OUTCOME_S)),)
        self._attempt, self._waiting, self._waiting_bytes = "", {}, 0

    def _read(self, keys: Sequence[str], known: Dict[str, int]) -> Dict[str, Any]:
        if not keys:
            return {}
        # The other process of a fork may have put the keys.
        repeated = None if self._is_forked else self._recent.read(keys)
        if repeated:
            return repeated
        # The copies could not hold so many keys.
        if len(keys) > KEYS_MAX:
            self._versions = None
        copies, versions = self._copies, self._versions
        # The token of the copies has read further keys, maybe before an earlier commit has written them.
        keeps_own_token = self._attempt or self._earlier.are_pending
        if copies is not None and versions is not None and not keeps_own_token:
            found = copies.read(keys, known, self.after, versions)
            if found:
                # The token of the copies has all reads of the call.
                self._tokens, self._versions = (copies.token,), versions_after(versions, found.values())
                return found
        request = self._request()
        add_get(request, keys, [known.get(key, 0) for key in keys] if known else ())
        entries = list(self._ask(request).results[0].entries)
        # No copy can serve a get after a write.
        if copies is not None and versions is not None:
            copies.note(entries)
            self._versions = versions_after(versions, entries)
        if self._plain is not None:
            self._plain.keep(entries)
        found = dict(zip(keys, entries))
        self._recent.keep(found, self._sidecar.response_bytes)
        return found

    def _with_waiting(self, request: Any) -> Any:
        if self._waiting:
            self._versions, changes = None, request.steps.add().put.changes
            for key, value in self._waiting.items():
                add_change(changes, key, value)
        return request

    def _request(self) -> Any:
        if self._attempt:
            return wire.TransactRequest(attempt=self._attempt)
        request = request_after(self.after)
        if self._tokens:
            # The token tells whether the call must read the store's log.
            request.attempt, request.fresh = _NO_ATTEMPT, False
            request.resume.tokens.extend(self._tokens)
            request.resume.is_alone = (
                self._is_last or self._summary.has_waited or not self.context.shape.has_branches
            )
            # A join refuses overlapping updates only if their functions have names.
            if self.is_branch:
                request.function.name = _step_name(self._function)
                request.function.has_siblings = not self._summary.has_waited
        if self._summary.has_waited:
            # The call that was waited for may have read commits which this node has not heard of.
            request.fresh = True
        # Under a new id, the commit needs no look at the store. And many calls have the token of copies.
        if not self._tokens or (self._is_last and not self.context.ids.transaction_id):
            request.begin.SetInParent()
            self._name(request)
        return request

    def _name(self, request: Any) -> None:
        if self.context.ids.transaction_id:
            request.once.id, request.once.fingerprint = (
                self.context.ids.transaction_id,
                decode(self.context.ids.fingerprint),
            )

    def _commit_request(self, result: bytes) -> Any:
        request = self._with_waiting(self._request())
        for merge in self._sets.merges() if self._sets else ():
            request.steps.add().merge.CopyFrom(merge)
        request.reserved = True
        request.commit.SetInParent()
        self._name(request)
        stored = request.commit.result
        if self.context.ids.transaction_id and len(result) <= _RESULT_BYTES_MAX:
            stored.format, stored.value = wire.RESULT_FORMAT_BYTES, result
        elif self.context.ids.transaction_id:
            stored.format = wire.RESULT_FORMAT_NOT_STORED
            request.steps.add().put.changes.add(
                key=_result_key(self.context), value=result, ttl_ms=_RESULT_TTL_MS
            )
        return request

    def _ask(self, request: Any, timeout_s: float = ANSWER_S) -> Any:
        try:
            response = self._sidecar.ask(request, timeout_s)
        except IdReused:
            self._look_for_commit_by_bytes(request)
            raise
        if self.context.shape.has_branches and not self._summary.began_at:
            self._summary = self._summary._replace(began_at=time.time())
        check_replay(response)
        if not self._attempt:
            self._attempt = response.attempt
        return response

    def _look_for_commit_by_bytes(self, refused: Any) -> None:
        """Find a commit of 0.8.0 or an earlier release, which has the digest of the arguments' bytes."""
        if self.context.ids.byte_fingerprint and refused.once.fingerprint:
            refused.once.fingerprint = decode(self.context.ids.byte_fingerprint)
            check_replay(self._sidecar.ask(refused))

    def _look_for_future(self) -> None:
        """End a call that has its answer. A call without writes leaves no outcome under its id."""
        if has_value(self._sidecar.get([self.context.retry.doubted_future], is_fresh=True)[0]):
            raise AlreadyCommitted(b"", None)

    def _look_for_released_commit(self) -> None:
        """Release 0.2.0 had other successors of an aborted id. Only its result tells of its commit."""
        # Inside of the attempt, the read would become a guard, which Anna refuses for this key.
        result = large_result(self._sidecar, self.context, self.after)
        if result is not None:
            raise AlreadyCommitted(b"", result)


def forward_successor(sidecar: Sidecar, ids: CallId, commit_id: str) -> None:
    """Make a successor of a try use the id of its commit, which the scheduler may not know."""
    forward = Transaction(sidecar, CallContext(CallId(transaction_id=ids.successor_id)), Handover())
    record = FORWARD + commit_id.encode()
    try:
        forward.prepare(record, "", has_other_writes=False, is_guarded=False).send(sidecar)
    except AlreadyCommitted:
        raise Abandoned from None


def large_result(sidecar: Sidecar, context: CallContext, after: Sequence[str]) -> Optional[bytes]:
    """Read a result that has a key of its own. Release 0.2.0 has stored all results in that way."""
    request = request_after(after)
    request.reserved = True
    add_get(request, [_result_key(context)], ())
    entry = sidecar.ask(request).results[0].entries[0]
    return entry.value if entry.HasField("value") else None


def _step_name(function: str) -> str:
    """Give a name that fits the sidecar's limit, and differs for each function."""
    if len(function) <= _NAME_CHARACTERS_MAX:
        return function
    return f"{function[:_NAME_CHARACTERS_MAX]}~{digest_of(function):x}"


def _result_key(context: CallContext) -> str:
    return f"_aft.cloudburst/{context.ids.name}"
