"""The requests to the sidecar, and the meaning of their failures."""

import sys
import time
from typing import Any, Callable, List, Optional, Sequence, Tuple

from .._protocol import wire
from .._protocol.backoff import ANSWER_S, OUTCOME_S
from .._protocol.errors import (
    Expired,
    IdReused,
    IdTooOld,
    MemberExists,
    OutcomeUnknown,
    Refused,
    SidecarAway,
    TemporaryError,
)
from .._protocol.future_keys import add_change, may_be_plain
from .._protocol.session_tokens import UNTOLD, for_sidecar, lag_max_ms
from .._protocol.try_summary import CONFLICT
from .connection import PUT, TRANSACT, CallStream, Connection, Meanwhile
from .zeromq import ZeromqStream

#: The values of the option ``--transport``.
TRANSPORTS = {"call": CallStream, "zeromq": ZeromqStream}
#: The end of an attempt without effect only frees memory, so its answer is not worth a long wait.
END_S = 1.0
#: Commits have at least this version. Cloudburst's own writes have smaller ones.
COMMITS_BEGIN = 10**18
#: The sidecar keeps the id that it hands out for longer than this, also with short time-outs.
_ID_KEPT_S = 1.0
#: How long the store's highest level counts as known. The watcher renews it before.
_LIMITS_KEPT_S = 1.0
#: A trigger takes a long token. What does not fit would need a key, which Anna keeps for good.
_TOKEN_CHARS_MAX = 4 << 20
#: A join sends the tokens of all branches in one request, and each repeats the writes before the fork.
_JOIN_CHARS_MAX = 16 << 20
#: A token needs room to name what waits in the store.
_TOKEN_CHARS_MIN = 6000
#: The sidecar limits the number of members in one request.
_MEMBERS_AT_ONCE = 100_000
#: Anna's numbers for a value that the store will never take.
_ANNA_REFUSALS = (4, 17)
_BY_CODE = {
    "ABORTED": TemporaryError,
    # The beginning of the next attempt gets the result of that commit.
    "ALREADY_COMMITTED": TemporaryError,
    "CONFLICT": TemporaryError,
    "OUTCOME_UNKNOWN": OutcomeUnknown,
    "OVERLOADED": TemporaryError,
    "SIDECAR_UNAVAILABLE": SidecarAway,
    "STORE_TIMEOUT": TemporaryError,
    "STORE_UNAVAILABLE": TemporaryError,
}
#: Anna may have lost the secret of a token. The next try makes a new one.
_BY_REASON = {"lifetime": Expired, "foreign_token": TemporaryError}
#: Begins the error of a call whose id has the result of another one. It travels as a text.
ID_REUSED = "a call with other arguments has taken effect under this client_id"
#: Only these words tell the store's lasting refusals of a commit from those that pass.
_HOPELESS, _OF_FUTURE = "a retry cannot succeed: ", " is the key of a future"
#: For these reasons, the sidecar's advice after the semicolon names options that Cloudburst lacks.
_ADVICE = {
    "too_many_guards": "update fewer keys in one call",
    "too_old": "its outcome may be forgotten, so it cannot be retried safely",
}


class Sidecar:
    """The sidecar of this machine."""

    def __init__(self, ipc_dir: str, transport: str = "call") -> None:
        self._transport = transport
        self._ipc_dir = ipc_dir
        self._connection = Connection(lambda: TRANSPORTS[transport](ipc_dir))
        #: Called when a request finds that the sidecar is away.
        self.on_away: Callable[[], None] = lambda: None
        self._next_id, self._next_id_until = "", 0.0
        self._level = 0
        self._level_until = 0.0
        self._has_only_commits: Optional[bool] = None
        #: The sidecar's ``--txn-timeout``, once it is known.
        self.idle_s = float("inf")
        #: The sidecar's ``--message-bytes-max``, once it is known.
        self._message_bytes_max = sys.maxsize
        #: The size of the last response. protobuf would walk the whole message to tell it.
        self.response_bytes = 0

    def another(self) -> "Sidecar":
        """Give the same sidecar on a connection of its own, for another thread."""
        return Sidecar(self._ipc_dir, self._transport)

    def ask(self, request: Any, timeout_s: float = ANSWER_S, meanwhile: Meanwhile = None) -> Any:
        """Send a ``TransactRequest``. Returns the response, or raises its failure."""
        return self.ask_serialized(request.SerializeToString(), timeout_s, meanwhile)

    def ask_serialized(self, request: bytes, timeout_s: float, meanwhile: Meanwhile) -> Any:
        """See `ask`."""
        try:
            answer = self._connection.ask(TRANSACT, request, timeout_s, meanwhile)
            self.response_bytes = len(answer)
            response = wire.TransactResponse.FromString(answer)
            if response.HasField("error"):
                raise _error_of(response.error)
        except SidecarAway:
            self.on_away()
            raise
        if response.next_id:
            self.keep_id(response.next_id, time.monotonic() + _ID_KEPT_S)
        return response

    def has_isolation(self) -> bool:
        """Whether the store has update-atomic. That can change while the executor runs."""
        if time.monotonic() >= self._level_until:
            self.note_limits(self.ask(wire.TransactRequest(wants_limits=True)).limits)
        return self._level >= wire.ISOLATION_UPDATE_ATOMIC

    def has_only_commits(self) -> bool:
        """Whether Cloudburst's own writes are commits, too. That holds on each store but Anna."""
        if self._has_only_commits is None:
            self.note_limits(self.ask(wire.TransactRequest(wants_limits=True)).limits)
        return bool(self._has_only_commits)

    def note_limits(self, limits: Any) -> None:
        """Take note of the limits that the sidecar has just named. Refuses a sidecar without sets."""
        if "sets" not in limits.features:
            raise Refused("the sidecar is older than 0.9.0, and cannot commit sets; upgrade it first")
        self._has_only_commits = "commits_only" in limits.features
        self._level = limits.isolation
        self.idle_s = limits.idle_ms / 1000
        self._message_bytes_max = limits.message_bytes_max or sys.maxsize
        self._level_until = time.monotonic() + _LIMITS_KEPT_S

    def check_size(self, value: bytes) -> None:
        """Refuse a value that fits into no request, before the request has made several copies of it."""
        if len(value) > self._message_bytes_max:
            raise Refused(
                f"the message has {len(value)} bytes, at most {self._message_bytes_max} are allowed "
                "(message-bytes-max)"
            )

    def token_chars_max(self, widest_join: int) -> int:
        """Give the length of a token with which this many branches can be joined."""
        share = min(_JOIN_CHARS_MAX, self._message_bytes_max // 2) // max(1, widest_join)
        return max(_TOKEN_CHARS_MIN, min(_TOKEN_CHARS_MAX, share))

    def take_id(self) -> str:
        """Give a new transaction id whose commit needs no look at the store. Empty if there is none."""
        if time.monotonic() >= self._next_id_until:
            self._next_id_until = 0.0
            self.ask(wire.TransactRequest(wants_id=True))
        next_id, until = self.give_id()
        return next_id if until else ""

    def give_id(self) -> Tuple[str, float]:
        """Give away the id that the sidecar has last handed out, with the end of its validity."""
        until, self._next_id_until = self._next_id_until, 0.0
        return self._next_id, until

    def keep_id(self, next_id: str, until: float) -> None:
        """Keep an id for `take_id`, unless a younger one is there."""
        if until > self._next_id_until:
            self._next_id, self._next_id_until = next_id, until

    def get(
        self,
        keys: Sequence[str],
        after: Sequence[str] = (),
        known: Sequence[int] = (),
        is_fresh: bool = False,
    ) -> List[Any]:
        """Read keys in a transaction that sees the commits of ``after``, or all if ``is_fresh``."""
        request = request_after(after)
        if is_fresh:
            request.fresh = True
        add_get(request, keys, known)
        return list(self.ask(request).results[0].entries)

    def get_registered(self, key: str, is_committed: bool) -> Any:
        """Read what a scheduler has stored, through its own sidecar if ``is_committed``."""
        # Gossip may not have brought a commit yet. But a fresh read waits for all commits in flight.
        return self.get([key], is_fresh=is_committed or self.has_only_commits())[0]

    def put(self, key: str, value: bytes, after: Sequence[str], replaces: bool = True) -> Any:
        """Write a key in a transaction of its own that follows ``after``. Returns the response."""
        self.check_size(value)
        if not replaces and self.has_only_commits():
            return self._put_if_missing(key, value)
        if not replaces and has_value(self.get([key], is_fresh=True)[0]):
            return wire.TransactResponse()
        # A commit of the result may land just now. Any commit is newer than the write of a future.
        if not replaces and may_be_plain(key):
            return wire.TransactResponse(token=self.put_future(key, value))
        # A node with a slow clock would date the write below a commit that it has not heard of.
        request = request_after(after)
        add_change(request.steps.add().put.changes, key, value)
        return self.ask(request, OUTCOME_S)

    def _put_if_missing(self, key: str, value: bytes) -> Any:
        """Write a key that has no value. The store refuses that if another commit has come first."""
        request = wire.TransactRequest(fresh=True, isolation=wire.ISOLATION_UPDATE_ATOMIC)
        request.begin.SetInParent()
        add_get(request, [key], ())
        read = self.ask(request)
        ending = wire.TransactRequest(attempt=read.attempt)
        ending.commit.SetInParent()
        if not has_value(read.results[0].entries[0]):
            add_change(ending.steps.add().put.changes, key, value)
        return self.ask(ending, OUTCOME_S)

    def delete(self, key: str, after: Sequence[str]) -> bytes:
        """Delete a key in a transaction of its own that follows ``after``. Returns the session token."""
        request = request_after(after)
        add_change(request.steps.add().put.changes, key, None)
        token: bytes = self.ask(request, OUTCOME_S).token
        return token

    def put_future(self, key: str, value: bytes) -> bytes:
        """Write the future of a call without writes. The session token is empty on Anna."""
        request = wire.TransactRequest(is_future=True, isolation=wire.ISOLATION_READ_ATOMIC)
        request.steps.add().put.changes.add(key=key, value=value)
        token: bytes = self.ask(request, OUTCOME_S).token
        return token

    def add_members(self, merge: Any, after: Sequence[str] = ()) -> Any:
        """Take a ``Merge`` outside of the transaction. The token of the response may be empty."""
        while len(merge.members) > _MEMBERS_AT_ONCE:
            part = merge.members[-_MEMBERS_AT_ONCE:]
            self.add_members(wire.Merge(key=merge.key, members=part, is_ordered=merge.is_ordered), after)
            del merge.members[-_MEMBERS_AT_ONCE:]
        request = request_after(after)
        request.steps.add().merge.CopyFrom(merge)
        return self.ask(request, OUTCOME_S)

    def merge(self, key: str, lattice_type: int, payload: bytes) -> bytes:
        """Let the store merge a serialized lattice at once. Returns the session token, if any."""
        if lattice_type in (wire.SET, wire.ORDERED_SET):
            members = wire.SetValue.FromString(payload).values
            is_ordered = lattice_type == wire.ORDERED_SET
            response = self.add_members(wire.Merge(key=key, members=members, is_ordered=is_ordered))
            token: bytes = response.token
            return token
        # Only Anna has the other lattices, and the batched request has no step for them.
        request = wire.KeyRequest()
        request.tuples.add(key=key, lattice_type=lattice_type, payload=payload)
        answer = self._connection.ask(PUT, request.SerializeToString(), ANSWER_S)
        reply = wire.KeyResponse.FromString(answer)
        for error in filter(None, [reply.error, *(one.error for one in reply.tuples)]):
            raise (Refused if error in _ANNA_REFUSALS else TemporaryError)(reply.detail)
        return b""


def request_after(after: Sequence[str]) -> Any:
    """Make a request whose reads see the commits of these session tokens."""
    request = wire.TransactRequest(after=for_sidecar(after), lag_max_ms=lag_max_ms(after))
    # A call names its level, so that the sidecar's default does not apply. Its commit may raise it.
    request.isolation = wire.ISOLATION_READ_ATOMIC
    if UNTOLD in after:
        request.fresh = True
    return request


def has_value(entry: Any) -> bool:
    """Whether a key exists. An ``Entry`` of a known version comes without its value."""
    return bool(entry.timestamp_ns or entry.HasField("value"))


def add_get(request: Any, keys: Sequence[str], known: Sequence[int]) -> None:
    """Add a step that reads keys. An entry of a version in ``known`` comes without its value."""
    get = request.steps.add().get
    get.sets = True
    get.keys.extend(keys)
    get.known_versions.extend(known)


def add_seal(request: Any, chars_max: int = _TOKEN_CHARS_MAX) -> None:
    """Let a request end its attempt in a token. All executors take tokens, also beside older clients."""
    request.hand_on.SetInParent()
    request.seal.chars_max, request.seal.insists = chars_max, True


def token_in(response: Any) -> str:
    """Give the token in the response to a request with a seal."""
    if not response.next_token:
        raise TemporaryError("the sidecar is older than this executor, and makes no tokens")
    token: str = response.next_token
    return token


def _lasting_refusal(detail: str) -> Refused:
    key, is_future, _ = detail.partition(_HOPELESS)[2].partition(_OF_FUTURE)
    if not is_future:
        return Refused(detail)
    return Refused(
        f"the call reads and writes {key!r}, the key of a future, which --anna-isolation cannot guard; "
        "put the new value under another key, or give the call that makes the future an output_key"
    )


def _error_of(failure: Any) -> Exception:
    if failure.code == "ID_REUSED":
        return IdReused(
            f"{ID_REUSED}; equal arguments can differ when serialized; "
            "unless this call repeats that one, "
            "give each call an id of its own, or start the schedulers with --client-id client"
        )
    if failure.reason == "member_exists":
        return MemberExists(failure.detail, CONFLICT, failure.key)
    if failure.reason == "not_stored" and _HOPELESS in failure.detail:
        return _lasting_refusal(failure.detail)
    kind = _BY_REASON.get(failure.reason) or _BY_CODE.get(failure.code, Refused)
    if kind is Refused and failure.reason in _ADVICE:
        text = f"{failure.detail.partition(';')[0]}; {_ADVICE[failure.reason]}"
        return IdTooOld(text) if failure.reason == "too_old" else Refused(text)
    details = (failure.reason, failure.key) if kind is TemporaryError else ()
    error: Exception = kind(failure.detail, *details)
    return error
